"""Parses the docker CLI's syntax for mounts, ports, host entries and environment variables."""

from __future__ import annotations

import os
from collections.abc import Collection

from pyswarm.errors import InvalidArgument, shown
from pyswarm.model import BindOptions, Mount, MountType, TmpfsOptions, VolumeOptions
from pyswarm.model.parse import parse_bytes, parse_host

HELP = {
    "healthcheck": "A shell command that succeeds while the task is healthy.",
    "log_options": "An option of the log driver, such as max-size=10m.",
    "pause_after": "Pause updates after this many replicas, until `service resume` or `rollback`.",
    "workdir": "The working directory.",
    "cap_add": "A Linux capability to add.",
    "cap_drop": "A Linux capability to drop.",
    "label_add": "A label of the service.",
    "env_add": "An environment variable: NAME=VALUE, or NAME for its value in this shell.",
    "generic_resource_add": "Another resource that each task reserves, such as gpu=1.",
    "host_add": "An entry of /etc/hosts: NAME:ADDRESS.",
    "mount_add": "A mount: SOURCE:TARGET[:ro], or type=bind,source=DIR,target=DIR[,readonly].",
    "publish_add": "A published port: 8080:80, 53/udp, or published=8080,target=80,mode=host.",
    "secret_add": "A secret that tasks receive as a file: NAME, or source=NAME,target=FILE.",
    "config_add": "A config that tasks receive as a file: NAME, or source=NAME,target=FILE.",
    "network_add": "A network that tasks are attached to.",
}
"""Help texts that replace a service keyword's docstring, where that would not suit the flag."""

ALIASES = {"src": "source", "dst": "target", "destination": "target", "ro": "readonly"}
MOUNT_FIELDS = (
    *("type", "source", "target", "readonly", "bind-propagation"),
    *("volume-driver", "volume-nocopy", "volume-subpath", "tmpfs-size"),
)


def _fields(text: str, what: str, known: Collection[str]) -> dict[str, str]:
    """Parse ``key=value,…``, which must include a ``target``. A key alone is true."""
    fields = {}
    for part in text.split(","):
        key, sign, value = part.partition("=")
        key = ALIASES.get(key.lower(), key.lower())
        if key not in known:
            hint = f"the fields are {', '.join(known)}"
            raise InvalidArgument(f"a {what} has no field {shown(key)}", hint=hint)
        fields[key] = value if sign else "true"
    if not fields.get("target"):
        raise InvalidArgument(f"the {what} {shown(text)} has no target")
    return fields


def _is_true(fields: dict[str, str], key: str) -> bool:
    value = fields.get(key, "false").lower()
    if value not in ("true", "1", "false", "0"):
        raise InvalidArgument(f"{key} must be true or false, not {shown(value)}")
    return value in ("true", "1")


def mount(text: str) -> Mount | str:
    """Parse ``type=bind,source=…,target=…``. The short form is returned unchanged."""
    if "=" not in text.partition(":")[0] or text.startswith("/"):
        return text
    fields = _fields(text, "mount", MOUNT_FIELDS)
    kind = fields.get("type", "volume")
    if kind not in ("volume", "bind", "tmpfs"):
        raise InvalidArgument(f"a mount's type is volume, bind or tmpfs, not {shown(kind)}")
    groups = {key.partition("-")[0] for key in fields if "-" in key}
    if other := sorted(groups - {kind}):
        raise InvalidArgument(f"a mount of type {kind} cannot have {other[0]}-… fields")
    volume = VolumeOptions(
        no_copy=_is_true(fields, "volume-nocopy"),
        driver=fields.get("volume-driver", ""),
        subpath=fields.get("volume-subpath", ""),
    )
    return Mount(
        target=fields["target"],
        source=fields.get("source", ""),
        type=MountType(kind),
        read_only=_is_true(fields, "readonly"),
        bind=BindOptions(fields["bind-propagation"]) if "bind" in groups else None,
        volume=volume if "volume" in groups else None,
        tmpfs=TmpfsOptions(parse_bytes(fields["tmpfs-size"])) if "tmpfs" in groups else None,
    )


def port(text: str) -> str:
    """Convert ``published=8080,target=80,protocol=udp,mode=host`` to ``8080:80/udp@host``."""
    if "=" not in text:
        return text
    fields = _fields(text, "port", ("published", "target", "protocol", "mode"))
    published = f"{fields['published']}:" if "published" in fields else ""
    mode = f"@{fields['mode']}" if "mode" in fields else ""
    return f"{published}{fields['target']}/{fields.get('protocol', 'tcp')}{mode}"


def host_entry(text: str) -> str:
    """Convert ``NAME:ADDRESS`` or ``NAME=ADDRESS`` to a line of ``/etc/hosts``. A name alone, which
    only a removal accepts, is returned unchanged."""
    return parse_host(text) if ":" in text or "=" in text else text


def variable(text: str) -> str:
    """Expand ``NAME`` to ``NAME=VALUE`` if this process's environment has that variable. Any other
    string is returned unchanged."""
    return f"{text}={os.environ[text]}" if "=" not in text and text in os.environ else text


def env_file(path: str) -> list[str]:
    """Return the variables of a file as ``NAME=VALUE``. As in Docker, values are literal. A line
    with only a name takes its value from this process's environment, and is skipped if the variable
    is not set there."""
    from pyswarm._base.document.reader import SIZE_MAX
    from pyswarm.compose.envfiles import literal_variables

    with open(path, "rb") as file:
        variables = literal_variables(file.read(SIZE_MAX + 1), path, "write NAME=VALUE")
    values = {
        name: os.environ.get(name) if value is None else value
        for name, (value, _) in variables.items()
    }
    return [f"{name}={value}" for name, value in values.items() if value is not None]
