"""Parsers for short strings that users write: ``10m30s``, ``512M``, ``8080:80/tcp@host``.

The grammars are Docker's (for durations, Go's). Arguments that are already numbers or spec objects
are accepted too. Errors are :class:`~pyswarm.errors.InvalidArgument` with the text in the message.
"""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from math import isfinite
from typing import Any, TypeVar

from pyswarm._base.seconds import parse_duration as parse_duration
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.resources import NANO, Platform
from pyswarm.model.rules.limits import PORTS
from pyswarm.model.specs import (
    BindOptions,
    Healthcheck,
    Mount,
    PortConfig,
    Preference,
    TmpfsOptions,
    VolumeOptions,
)
from pyswarm.model.states import MountType, Protocol, PublishMode
from pyswarm.model.value import INT_MAX

_size = re.compile(
    r"([0-9]{1,19}(?:\.[0-9]{1,18})?(?:e[-+]?[0-9]{1,2})?)\s*(?:b|([kmgtp])i?b?)?", re.IGNORECASE
)
_port = re.compile(
    r"(?:(?P<published>[0-9]{1,5})(?:-(?P<published_to>[0-9]{1,5}))?:)?"
    r"(?P<target>[0-9]{1,5})(?:-(?P<target_to>[0-9]{1,5}))?"
    r"(?:/(?P<protocol>[a-z]+))?(?:@(?P<mode>[a-z]+))?"
)

PORT_MAX = 65_535
LOOPBACK_ADDRESSES = ("127.0.0.1", "[::1]", "::1")
ONLY_LOOPBACK = "a port's address can only be 127.0.0.1; publish_addr chooses a node's other one"

W = TypeVar("W", Protocol, PublishMode)


def parse_bytes(text: str | int) -> int:
    """Parse ``"512M"``, ``"7.637GiB"`` or ``"16384000 kB"`` to bytes; an integer is in bytes
    already.

    As in Docker, all units are multiples of 1024, whatever their letters.
    """
    if isinstance(text, int) and not isinstance(text, bool):
        return text
    match = _size.fullmatch(str(text).strip()) if isinstance(text, str | float) else None
    if match is not None:
        unit = 1024 ** " kmgtp".index((match[2] or " ").lower())
        size = int(match[1]) * unit if match[1].isdecimal() else float(match[1]) * unit
        # A fraction of a unit is rounded; a fraction of a byte means that the unit was forgotten.
        if size <= INT_MAX and (unit > 1 or size == int(size)):
            return int(size)
    raise InvalidArgument(f"invalid size: {shown(text)}", hint='write it like "512M" or "1GiB"')


def parse_cpus(amount: float | str) -> int:
    """Convert a number of CPUs (``0.5``, ``"1.5"``) to nano-CPUs."""
    try:
        cpus = float(amount)
    except TypeError, ValueError, OverflowError:
        cpus = float("nan")
    if not isfinite(cpus) or isinstance(amount, bool):
        raise InvalidArgument(
            f"invalid number of CPUs: {shown(amount)}", hint='write it like 2 or "0.5"'
        )
    return round(cpus * NANO)


def parse_ports(text: str | int | PortConfig) -> tuple[PortConfig, ...]:
    """Parse ``"8080:80"``, ``"published=8080,target=80"``, or a range such as
    ``"8000-8003:80-83/udp"``."""
    if isinstance(text, PortConfig):
        return (text,)
    is_loopback, rest = _split_loopback(str(text))
    match = _port.fullmatch(short_port(rest)) if not isinstance(text, bool) else None
    if match is None:
        hint = 'write it like "8080:80", "53/udp" or "80:80@host"'
        if str(text).count(":") > 1:
            hint += f"; {ONLY_LOOPBACK}"
        raise InvalidArgument(f"invalid port: {shown(text)}", hint=hint)
    targets = _range(text, match["target"], match["target_to"], lowest=1)
    PORTS.check(len(targets))
    published: range | list[int] = [0] * len(targets)
    if match["published"]:
        published = _range(text, match["published"], match["published_to"])
    if len(published) != len(targets):
        raise InvalidArgument(f"invalid port: {shown(text)}: the ranges differ in length")
    protocol = _word(Protocol, "protocol", match["protocol"] or "tcp")
    mode = _word(PublishMode, "publish mode", match["mode"] or "ingress")
    return tuple(
        PortConfig(target, given, protocol, mode, is_loopback=is_loopback)
        for target, given in zip(targets, published, strict=True)
    )


def _split_loopback(text: str) -> tuple[bool, str]:
    """Return whether a port begins with a loopback address, and the rest of it."""
    address = next((one for one in LOOPBACK_ADDRESSES if text.startswith(f"{one}:")), "")
    return (True, text[len(address) + 1 :].removeprefix(":")) if address else (False, text)


def count_ports(text: object) -> int:
    """Return how many ports a port or range stands for, without creating them."""
    is_range = isinstance(text, str) and "-" in text
    match = _port.fullmatch(short_port(_split_loopback(str(text))[1])) if is_range else None
    if match is None:
        return 1
    ranges = match.group("published", "published_to"), match.group("target", "target_to")
    return max([1, *(int(last) - int(first) + 1 for first, last in ranges if last)])


def check_port_count(items: Iterable[object]) -> None:
    """Raise ``InvalidArgument`` if the strings among ``items`` stand for too many ports. A few
    short ranges can stand for millions, so call this before parsing them."""
    total = 0
    for item in items:
        if isinstance(item, str):
            total += count_ports(item)
            PORTS.check(total)


def _range(text: object, first: str, last: str | None, *, lowest: int = 0) -> range:
    start, end = int(first), int(last or first)
    if not lowest <= start <= end <= PORT_MAX:
        raise InvalidArgument(f"invalid port: {shown(text)}: ports are 1 to {PORT_MAX}")
    return range(start, end + 1)


def _word(kind: type[W], name: str, word: str) -> W:
    try:
        return kind(word)
    except ValueError:
        *others, last = map(str, kind)
        known = f"{', '.join(others)} or {last}"
        raise InvalidArgument(f"invalid {name} {shown(word)}: {known}") from None


_MOUNT_HINT = 'write it like "data:/var/lib:ro", or pass a Mount'

_ALIASES = {"src": "source", "dst": "target", "destination": "target", "ro": "readonly"}
_MOUNT_FIELDS = (
    *("type", "source", "target", "readonly", "bind-propagation", "tmpfs-size", "tmpfs-mode"),
    *("volume-driver", "volume-opt", "volume-label", "volume-nocopy", "volume-subpath"),
)


def _long_form(text: str, what: str, known: Collection[str]) -> list[tuple[str, str]]:
    """Parse Docker's ``key=value,…``, which must include a ``target``. A key alone is true, and a
    field with a comma is quoted as in CSV. Errors show no values, since options hold passwords."""
    try:
        (parts,) = csv.reader([text], strict=True)
    except csv.Error as error:
        raise InvalidArgument(f"invalid {what}: {error}", hint="quote fields as in CSV") from None
    fields = []
    for part in parts:
        key, sign, value = part.partition("=")
        key = _ALIASES.get(key.lower(), key.lower())
        if key not in known:
            hint = f"the fields are {', '.join(known)}"
            raise InvalidArgument(f"a {what} has no field {shown(key)}", hint=hint)
        fields.append((key, value if sign else "true"))
    if not dict(fields).get("target"):
        raise InvalidArgument(f"the {what} has no target", hint="add the field target=")
    return fields


def _is_true(fields: Mapping[str, str], key: str) -> bool:
    value = fields.get(key, "false").lower()
    if value not in ("true", "1", "false", "0"):
        raise InvalidArgument(f"{key} must be true or false, not {shown(value)}")
    return value in ("true", "1")


def short_port(text: str) -> str:
    """Convert ``published=8080,target=80,protocol=udp,mode=host`` to ``8080:80/udp@host``."""
    if "=" not in text:
        return text
    fields = dict(_long_form(text, "port", ("published", "target", "protocol", "mode")))
    published = f"{fields['published']}:" if "published" in fields else ""
    mode = f"@{fields['mode']}" if "mode" in fields else ""
    return f"{published}{fields['target']}/{fields.get('protocol', 'tcp').lower()}{mode}"


def _tmpfs_of(fields: Mapping[str, str]) -> TmpfsOptions:
    mode = fields.get("tmpfs-mode", "0")
    if not re.fullmatch("0?[0-7]{1,4}", mode):
        raise InvalidArgument(f"tmpfs-mode must be octal, such as 1770, not {shown(mode)}")
    return TmpfsOptions(parse_bytes(fields.get("tmpfs-size", 0)), int(mode, 8))


def expand_mount(text: str) -> Mount | str:
    """Parse ``type=bind,source=…,target=…``. The short form is returned unchanged."""
    if "=" not in text.partition(":")[0] or text.startswith("/"):
        return text
    pairs = _long_form(text, "mount", _MOUNT_FIELDS)
    fields = dict(pairs)
    kind = fields.get("type", "volume").lower()
    if kind not in ("volume", "bind", "tmpfs"):
        raise InvalidArgument(f"a mount's type is volume, bind or tmpfs, not {shown(kind)}")
    groups = {key.partition("-")[0] for key in fields if "-" in key}
    if other := sorted(groups - {kind}):
        raise InvalidArgument(f"a mount of type {kind} cannot have {other[0]}-… fields")

    def repeated(field: str) -> dict[str, str]:
        entries = (entry.partition("=") for key, entry in pairs if key == field)
        return {name: value for name, _, value in entries}

    volume = VolumeOptions(
        no_copy=_is_true(fields, "volume-nocopy"),
        labels=repeated("volume-label"),
        driver=fields.get("volume-driver", ""),
        driver_options=repeated("volume-opt"),
        subpath=fields.get("volume-subpath", ""),
    )
    return Mount(
        target=fields["target"],
        source=fields.get("source", ""),
        type=MountType(kind),
        read_only=_is_true(fields, "readonly"),
        bind=BindOptions(fields["bind-propagation"]) if "bind" in groups else None,
        volume=volume if "volume" in groups else None,
        tmpfs=_tmpfs_of(fields) if "tmpfs" in groups else None,
    )


def parse_mount(text: str | Mount) -> Mount:
    """Parse ``"source:target"`` or ``"source:target:ro"``; a source without a path is a volume.
    The syntax of Docker's ``--mount`` is accepted too."""
    if isinstance(text, str):
        text = expand_mount(text)
    if isinstance(text, Mount):
        return text
    parts = text.split(":") if isinstance(text, str) else []
    if len(parts) == 1 and parts[0]:
        return Mount(target=parts[0])
    if len(parts) not in (2, 3) or not parts[1] or parts[2:] not in ([], ["ro"], ["rw"]):
        raise InvalidArgument(f"invalid mount: {shown(text)}", hint=_MOUNT_HINT)
    kind = MountType.BIND if parts[0].startswith(("/", ".", "~")) else MountType.VOLUME
    return Mount(target=parts[1], source=parts[0], type=kind, read_only=parts[2:] == ["ro"])


def parse_host(text: str) -> str:
    """Convert Docker's ``NAME:ADDRESS`` or ``NAME=ADDRESS`` to a line of ``/etc/hosts``. A line is
    returned as it is."""
    if isinstance(text, str):
        if len(text.split()) > 1:
            return text.strip()
        name, _, address = text.strip().partition("=" if "=" in text else ":")
        with suppress(ValueError):
            address = address if address == "host-gateway" else str(ip_address(address.strip("[]")))
            if name:
                return f"{address} {name}"
    raise InvalidArgument(
        f"invalid host entry: {shown(text)}", hint='write it like "db:192.0.2.7" or "192.0.2.7 db"'
    )


OPERATING_SYSTEMS = (
    *("linux", "windows", "darwin", "macos", "freebsd", "netbsd", "openbsd", "dragonfly"),
    *("solaris", "illumos", "aix", "android", "zos", "wasi", "wasip1"),
)
"""The names that are accepted as a platform without an architecture. Any other single word, such as
``amd64``, would match no node."""


def parse_platform(text: str | Platform) -> Platform:
    """Parse ``"linux"``, ``"linux/amd64"`` or ``"linux/arm/v7"``; an empty part matches any."""
    if isinstance(text, Platform):
        return text
    parts = text.strip().split("/", 1) if isinstance(text, str) else []
    if len(parts) == 1 and parts[0].lower() in OPERATING_SYSTEMS:
        return Platform(parts[0], "")
    if len(parts) != 2 or parts[1].count("/") > 1:
        raise InvalidArgument(
            f"invalid platform: {shown(text)}",
            hint='write it like "linux", "linux/amd64" or "linux/arm/v7"',
        )
    return Platform(*parts)


def parse_preference(text: str | Preference) -> Preference:
    """Parse ``"spread=node.labels.zone"``."""
    if isinstance(text, Preference):
        return text
    strategy, _, descriptor = map(str.strip, str(text).partition("="))
    if strategy != "spread" or not descriptor:
        raise InvalidArgument(
            f"invalid placement preference {shown(text)}",
            hint='write it like "spread=node.labels.zone"',
        )
    return Preference(descriptor)


_HEALTH_TIMES = ("interval", "timeout", "start_period", "start_interval")


def parse_healthcheck(check: str | Mapping[str, Any] | Healthcheck) -> Healthcheck:
    """Build a health check from a shell command or a mapping.

    Its keys are ``test`` (a shell command, or ``["CMD", …]``), ``interval``, ``timeout``,
    ``retries``, ``start_period`` and ``start_interval``. ``"NONE"`` turns the image's health check
    off.
    """
    if isinstance(check, Healthcheck):
        return check
    if isinstance(check, str):
        check = {"test": check}
    if not isinstance(check, Mapping):
        raise InvalidArgument(f"invalid health check: {shown(check)}")
    fields = dict(check)
    test = fields.pop("test", ())
    retries = fields.pop("retries", 0)
    unknown = [name for name in fields if name not in _HEALTH_TIMES]
    if unknown:
        raise InvalidArgument(f"a health check has no {shown(unknown[0])}")
    times = {name: parse_duration(text) for name, text in fields.items()}
    return Healthcheck(
        test=test if isinstance(test, str) else tuple(test), retries=retries, **times
    )


_REFERENCE_FIELDS = {
    "source": "source", "src": "source", "target": "target", "uid": "uid", "gid": "gid",
    "mode": "mode",
}  # fmt: skip


def parse_reference(text: str) -> dict[str, Any]:
    """Parse ``source=NAME[,target=FILE][,uid=N][,gid=N][,mode=0444]`` to a mapping.

    As in Go, the prefix of a mode sets its base: ``0440`` and ``0o440`` are octal, ``440`` is
    decimal.
    """
    fields: dict[str, Any] = {}
    for part in text.split(","):
        key, sign, content = part.partition("=")
        if not sign:
            raise InvalidArgument(f"invalid field '{part}' must be a key=value pair")
        name = _REFERENCE_FIELDS.get(key.strip().lower())
        if name is None:
            raise InvalidArgument(f"invalid field in secret or config request: {key}")
        fields[name] = _mode(content) if name == "mode" else content
    if not fields.get("source"):
        raise InvalidArgument("source is required")
    return fields


def _mode(text: str) -> int:
    octal = len(text) > 1 and text[0] == "0" and text[1].isdigit()
    try:
        mode = int(text, 8 if octal else 0)
    except ValueError:
        mode = -1
    if not 0 <= mode < 1 << 32:
        raise InvalidArgument(f"invalid mode specified: {shown(text)}")
    return mode


def tmpfs_options(text: str) -> list[list[str]]:
    """Parse ``TmpfsOptions.options``: pairs in JSON, or the syntax of mount(8),
    ``key=value,flag``."""
    if text.startswith("["):
        pairs: list[list[str]] = json.loads(text)
        return pairs
    return [part.split("=", 1) for part in text.split(",") if part]
