"""Parses the options of Docker's ``local`` volume driver, which say what to mount at a volume.

``type``, ``device`` and ``o`` correspond to the arguments of ``mount -t TYPE DEVICE -o OPTIONS``.
Each mount option in ``o`` either sets a kernel flag or is passed to the file system. ``size`` would
be a quota, which is not supported.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MS_SILENT = 1, 32, 4096, 16384, 32768
PROPAGATIONS = 1 << 17 | 1 << 18 | 1 << 19 | 1 << 20
"""Unbindable, private, slave, shared: these flags need a call of their own."""

REQUIRED_PAIRS = (("device", "type"), ("type", "device"), ("o", "device"), ("o", "type"))
KEYS = ("type", "o", "device", "size")

_SIZE = re.compile(r"(\d+(?:\.\d+)*) ?[kmgtp]?i?b?", re.IGNORECASE | re.ASCII)

FLAGS: Mapping[str, int] = {
    "ro": MS_RDONLY,
    "nosuid": 2,
    "nodev": 4,
    "noexec": 8,
    "sync": 16,
    "remount": MS_REMOUNT,
    "mand": 64,
    "dirsync": 128,
    "noatime": 1024,
    "nodiratime": 2048,
    "bind": MS_BIND,
    "rbind": MS_BIND | MS_REC,
    "relatime": 1 << 21,
    "strictatime": 1 << 24,
    "unbindable": 1 << 17,
    "private": 1 << 18,
    "slave": 1 << 19,
    "shared": 1 << 20,
    "runbindable": 1 << 17 | MS_REC,
    "rprivate": 1 << 18 | MS_REC,
    "rslave": 1 << 19 | MS_REC,
    "rshared": 1 << 20 | MS_REC,
}
CLEARED: Mapping[str, str] = {
    "rw": "ro",
    "suid": "nosuid",
    "dev": "nodev",
    "exec": "noexec",
    "async": "sync",
    "nomand": "mand",
    "atime": "noatime",
    "diratime": "nodiratime",
    "norelatime": "relatime",
    "nostrictatime": "strictatime",
}
"""Mount options that clear the flag of another option."""


def options_error(options: Mapping[str, str]) -> str:
    """Return the error in the options of a new volume; "" if there is none."""
    for key in options:
        if key not in KEYS:
            return f'invalid option: "{key}"'
    if "size" in options:
        match = _SIZE.fullmatch(options["size"])
        if match is None:
            return f"invalid size: '{options['size']}'"
        if match[1].strip("0."):
            return "quota size requested but no quota support"
    for key, other in REQUIRED_PAIRS:
        if key in options and other not in options:
            return f'missing required option: "{other}"'
    return ""


def needs_mount(options: Mapping[str, str]) -> bool:
    """Return whether the options ask for a mount."""
    return bool(options.get("device") or options.get("type"))


def parse_options(words: str) -> tuple[int, str]:
    """Split mount options into the kernel's flags and the options for the file system."""
    flags, data = 0, []
    for word in words.split(","):
        if word in FLAGS:
            flags |= FLAGS[word]
        elif word in CLEARED:
            flags &= ~FLAGS[CLEARED[word]]
        else:
            data.append(word)
    return flags, ",".join(data)


def value_of(words: str, key: str) -> str:
    """Return the value of ``key=…`` in the options, or ""."""
    for word in words.split(","):
        name, _, value = word.partition("=")
        if name == key:
            return value
    return ""
