"""Reads what the services of a file share: networks, volumes, secrets and configs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs

from pyswarm._base.document import ScalarNode
from pyswarm.compose.entry import Entry
from pyswarm.compose.keys import (
    IgnoredKey,
    Key,
    Keys,
    merge_by_name,
    merge_each,
    merge_values,
    section,
)
from pyswarm.compose.stack import NAMESPACE
from pyswarm.compose.values import flag, labels, name, text
from pyswarm.compose.variables import Dialect
from pyswarm.errors import InvalidArgument
from pyswarm.model.specs import ConfigSpec, Driver, IPAMConfig, IPAMOptions, NetworkSpec, SecretSpec

DRIVER = "overlay"  # the default driver of networks
BESIDE_EXTERNAL = ("name", "external")
"""The keys that apply to an external object. The other keys say how to create an object."""
SOURCES = ("file", "content", "environment", "driver")
"""Where the content of a secret or config may come from."""


def _external(entry: Entry) -> Any:
    """Read true, false, or the old form ``{name: …}``."""
    if entry.value.__class__ is ScalarNode:
        return entry.flag()
    return entry.fields({"name": name}).get("name", True)


def _address(entry: Entry) -> IPAMConfig:
    raw = entry.fields(IPAM_CONFIG)
    return IPAMConfig(
        subnet=raw.get("subnet", ""),
        range=raw.get("ip_range", ""),
        gateway=raw.get("gateway", ""),
        reserved=raw.get("aux_addresses", {}),
    )


def _merge_addresses(
    old: tuple[IPAMConfig, ...], new: tuple[IPAMConfig, ...], dialect: Dialect
) -> tuple[IPAMConfig, ...]:
    """Return the later file's subnets. Compose completes each from the earlier file."""
    earlier = {config.subnet: config for config in old if dialect == "compose"}

    def completed(config: IPAMConfig) -> IPAMConfig:
        before = earlier.get(config.subnet, config)
        return IPAMConfig(
            subnet=config.subnet,
            range=config.range or before.range,
            gateway=config.gateway or before.gateway,
            reserved={**before.reserved, **config.reserved},
        )

    return tuple(map(completed, new))


IPAM_CONFIG: Keys = {
    "subnet": Key(name),
    "ip_range": Key(name),
    "gateway": Key(name),
    "aux_addresses": Key(labels),
}
COMMON_KEYS: Keys = {
    "name": Key(name),
    "external": Key(_external),
    "labels": Key(labels, merge_by_name),
}
NETWORK: Keys = {
    **COMMON_KEYS,
    "driver": Key(text),
    "driver_opts": Key(labels, merge_by_name),
    "attachable": Key(flag),
    "internal": Key(flag),
    "enable_ipv6": Key(flag),
    "enable_ipv4": IgnoredKey(),
    "ipam": section(
        {
            "driver": Key(text),
            "config": Key(lambda entry: entry.each(_address), _merge_addresses),
            "options": Key(labels, merge_by_name),
        }
    ),
}
VOLUME: Keys = {
    **COMMON_KEYS,
    "driver": Key(text),
    "driver_opts": Key(labels, merge_by_name),
}
CONFIG: Keys = {
    **COMMON_KEYS,
    "file": Key(name),
    "content": Key(text),
    "environment": Key(name),
    "template_driver": Key(name),
}
SECRET: Keys = {
    **CONFIG,
    "driver": Key(name),
    "driver_opts": Key(labels, merge_by_name),
}


@attrs.frozen
class SharedResource:
    """A network, volume, secret or config of the file. ``name`` is its full name in the swarm."""

    name: str
    external: bool
    labels: Mapping[str, str]
    raw: Mapping[str, Any]
    entry: Entry


def resource_section(keys: Keys, kind: str) -> Key:
    """Return a reader for all objects of a kind, by their names in the file."""

    def read_one(entry: Entry) -> dict[str, Any]:
        if kind == "secret" and entry.value.__class__ is ScalarNode and not entry.is_null:
            raise entry.refuse("expected a mapping, not a string", "write file: or environment:")
        raw = {} if entry.is_null else entry.fields(keys)
        external = raw.get("external")
        if isinstance(external, str) and raw.get("name", "") not in ("", external):
            raise entry.at("external").refuse("'name' and 'external.name' contradict", "use 'name'")
        if external:
            for key in raw:
                if key in BESIDE_EXTERNAL:
                    continue
                problem = f"an external {kind} already exists, so this key is ignored"
                if kind == "volume":  # as with the docker CLI
                    raise entry.at(key).refuse(problem, f"leave out {key!r} or 'external'")
                entry.at(key).warn(problem, f"leave out {key!r}")
        return {**raw, "entry": entry}

    def read(entry: Entry) -> dict[str, Any]:
        resources = {key: child.attempt(read_one) for key, child in entry.named().items()}
        return {key: raw or {"entry": entry.at(key)} for key, raw in resources.items()}

    def merge_one(old: dict[str, Any], new: dict[str, Any], dialect: Dialect) -> dict[str, Any]:
        if bool(new.get("external")) != bool(old.get("external")):
            says_how_to_create = any(key in keys and key not in BESIDE_EXTERNAL for key in new)
            if dialect == "stack" or (says_how_to_create and "external" not in new):
                return new
            if new.get("external"):
                has_old_name = "name" in old and not isinstance(new["external"], str)
                return {"name": old["name"], **new} if has_old_name else new
        if "file" in keys and any(source in new for source in SOURCES):
            old = {key: value for key, value in old.items() if key not in SOURCES}
        return merge_values(keys, old, new, dialect)

    return Key(read, merge_each(merge_one), keys)


def resolve_resources(raw: Mapping[str, dict[str, Any]], stack: str) -> dict[str, SharedResource]:
    """Return the objects of a kind with their full names."""
    resources = {}
    for key, resource in raw.items():
        external = resource.get("external", False)
        full = resource.get("name") or (external if isinstance(external, str) else "")
        full = full or (key if external else f"{stack}_{key}")
        stack_labels = {**resource.get("labels", {}), NAMESPACE: stack}
        resources[key] = SharedResource(
            full, bool(external), stack_labels, resource, resource["entry"]
        )
    return resources


def network_spec(resource: SharedResource) -> NetworkSpec:
    """Return the spec of a network."""
    raw = resource.raw
    ipam = raw.get("ipam", {})
    return NetworkSpec(
        name=resource.name,
        labels=resource.labels,
        driver=raw.get("driver") or DRIVER,
        driver_options=raw.get("driver_opts", {}),
        ipv6=raw.get("enable_ipv6", False),
        internal=raw.get("internal", False),
        attachable=raw.get("attachable", False),
        ipam=IPAMOptions(ipam.get("driver", ""), ipam.get("config", ()), ipam.get("options", {})),
    )


def secret_spec(resource: SharedResource) -> SecretSpec:
    """Return the spec of a secret, without its content."""
    driver = resource.raw.get("driver")
    return SecretSpec(
        name=resource.name,
        labels=resource.labels,
        templating=resource.raw.get("template_driver", ""),
        driver=Driver(driver, resource.raw.get("driver_opts", {})) if driver else None,
    )


def config_spec(resource: SharedResource) -> ConfigSpec:
    """Return the spec of a config, without its content."""
    templating = resource.raw.get("template_driver", "")
    return ConfigSpec(name=resource.name, labels=resource.labels, templating=templating)


def undefined_error(kind: str, key: str, known: Mapping[str, Any], entry: Entry) -> InvalidArgument:
    """Return the error for an undefined name."""
    near = entry.nearest(key, known)
    problem = f"there is no {kind} {key!r}" + (f", did you mean {near!r}?" if near else "")
    return entry.refuse(problem, "" if near else f"add it to the top-level '{kind}s:'")
