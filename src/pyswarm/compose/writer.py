"""Writes the merged files as one document of plain data, from which ``load_stack`` loads the same
stack.

Variables are replaced, paths are absolute, and the variables of the files under ``env_file`` are
included. The docker CLI can read the result too: keys that it rejects get the prefix
``x-pyswarm-``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pyswarm.compose.deploy import memory
from pyswarm.compose.entry import OWN_PREFIX
from pyswarm.compose.files import FILE, SECTIONS
from pyswarm.compose.keys import Key, Keys
from pyswarm.compose.mounts import LONG_SYNTAX, BaseDirectories, VolumeUse, tmpfs_mode
from pyswarm.compose.security import SecurityOption
from pyswarm.compose.services import ObjectUse, depends_on, hosts
from pyswarm.compose.values import seconds
from pyswarm.model.resources import GenericResource
from pyswarm.model.specs import IPAMConfig, PortConfig, Preference, RestartPolicy, Ulimit
from pyswarm.model.states import RestartCondition


def merged_document(raw: Mapping[str, Any], base: BaseDirectories) -> dict[str, Any]:
    """Return the values of the merged files as plain data."""
    written: dict[str, Any] = {}
    for kind in SECTIONS:
        keys = FILE[kind].keys  # type: ignore[union-attr]
        resources = raw.get(kind, {})
        if resources:
            written[kind] = {
                name: _section(keys, resource, base) for name, resource in resources.items()
            }
    return written


def _section(keys: Keys, raw: Mapping[str, Any], base: BaseDirectories) -> dict[str, Any]:
    written = {}
    for name, value in raw.items():
        key = keys.get(name)
        if isinstance(key, Key) and value is not None:
            written[name if key.in_docker else OWN_PREFIX + name] = _value(key, value, base)
    if any(_is_conditional(use) for use in raw.get("depends_on", {}).values()):
        conditions = {name: dict(use.raw) for name, use in raw["depends_on"].items()}
        written[f"{OWN_PREFIX}depends_on"] = conditions
    if isinstance(raw.get("external"), str):  # the old form, ``external: {name: …}``
        written |= {"name": _text(raw["external"]), "external": True}
    if "file" in raw and "template_driver" in keys:
        written["file"] = _text(base.path(raw["file"]))
    return written


def _value(key: Key, value: Any, base: BaseDirectories) -> Any:
    write = WRITERS_BY_READER.get(key.read)
    if write is not None:
        return write(value)
    is_section = bool(key.keys) and isinstance(value, Mapping)
    if is_section and not any(isinstance(item, ObjectUse) for item in value.values()):
        return _section(key.keys, value, base)
    return _plain(value, base)


def _plain(value: Any, base: BaseDirectories) -> Any:
    if isinstance(value, str):
        return _text(value)
    if isinstance(value, tuple):
        return [_plain(item, base) for item in value]
    if isinstance(value, Mapping):
        return {key: _plain(item, base) for key, item in value.items()}
    if isinstance(value, VolumeUse):
        written = _section(LONG_SYNTAX, value.raw, base)
        if value.raw["type"] == "bind" and "source" in written:
            written["source"] = _text(base.path(value.raw["source"]))
        return written
    if isinstance(value, SecurityOption):
        path = base.path(value.value)
        return _text(f"seccomp={path}" if value.is_file else str(value))
    if isinstance(value, ObjectUse):
        return _plain(value.raw, base) or None
    write = WRITERS_BY_TYPE.get(value.__class__)
    return value if write is None else write(value)


def _text(text: str) -> str:
    """Return a string in which no ``$`` begins a variable."""
    return text.replace("$", "$$")


def _port(port: PortConfig) -> dict[str, Any]:
    published = {"published": port.published_port} if port.published_port else {}
    mode, protocol = str(port.publish_mode), str(port.protocol)
    address = {"host_ip": "127.0.0.1"} if port.is_loopback else {}
    return {"mode": mode, **address, "target": port.target_port, **published, "protocol": protocol}


def _restart(policy: RestartPolicy) -> str:
    if policy.condition is not RestartCondition.ON_FAILURE:
        return "always"
    return f"on-failure:{policy.max_attempts}"


def _addresses(config: IPAMConfig) -> dict[str, Any]:
    fields = {
        "subnet": config.subnet,
        "ip_range": config.range,
        "gateway": config.gateway,
        "aux_addresses": dict(config.reserved),
    }
    return {key: value for key, value in fields.items() if value}


def _duration(amount: float) -> str:
    return f"{amount:.9f}".rstrip("0").rstrip(".") + "s"


def _hosts(lines: tuple[str, ...]) -> list[str]:
    return [f"{line.partition(' ')[2]}:{line.partition(' ')[0]}" for line in lines]


def _is_conditional(use: ObjectUse) -> bool:
    """Return whether an entry of ``depends_on`` says more than its name in a list would."""
    return bool(use.raw)


WRITERS_BY_READER: dict[Any, Callable[[Any], Any]] = {
    seconds: _duration,
    memory: str,  # as the docker CLI wants it
    tmpfs_mode: "{:o}".format,
    hosts: _hosts,
    depends_on: list,  # the only form that the docker CLI accepts
}
WRITERS_BY_TYPE: dict[type, Callable[[Any], Any]] = {
    PortConfig: _port,
    RestartPolicy: _restart,
    IPAMConfig: _addresses,
    Ulimit: lambda ulimit: (
        ulimit.soft if ulimit.soft == ulimit.hard else {"soft": ulimit.soft, "hard": ulimit.hard}
    ),
    Preference: lambda preference: {"spread": preference.spread},
    GenericResource: lambda resource: {
        "discrete_resource_spec": {"kind": resource.kind, "value": resource.count}
    },
}
