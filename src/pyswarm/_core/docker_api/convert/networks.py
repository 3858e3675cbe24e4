"""Conversion of networks: create requests, lists and inspection, and the attachments of tasks."""

import re
from contextlib import suppress
from ipaddress import ip_network
from typing import Any

from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    StructMapping,
    common_fields,
    driver,
    name_and_labels,
    omitempty,
)
from pyswarm._core.docker_api.messages import ApiVersion
from pyswarm._core.docker_api.rendering import format_time
from pyswarm.model import IPAMConfig, IPAMOptions, Network, NetworkSpec, replace

SCOPE = "swarm"
IPAM_DRIVER = "default"
DEFAULT_INGRESS = NetworkSpec(name="ingress", ingress=True)
"""The network that every new swarm creates itself, without a request that describes it."""

WITH_IPV4: ApiVersion = (1, 48)  # the first version that shows whether a network has IPv4


RANGE = StructMapping(
    IPAMConfig, Subnet="subnet", IPRange="range", Gateway="gateway", AuxiliaryAddresses="reserved"
)
ATTACHMENT_RANGE = StructMapping(IPAMConfig, Subnet="subnet", Range="range", Gateway="gateway")
"""The same range in a task's attachment."""


def network_spec_of(data: GoStruct) -> NetworkSpec:
    """Convert a decoded create request to a network spec."""
    return NetworkSpec(
        name=data.text("Name"),
        labels=data.map("Labels"),
        driver=data.text("Driver"),
        driver_options=data.map("Options"),
        ipv6=data.flag("EnableIPv6"),
        internal=data.flag("Internal"),
        attachable=data.flag("Attachable"),
        ingress=data.flag("Ingress"),
        ipam=data.optional("IPAM", _ipam_of) or IPAMOptions(),
        config_from=data.struct("ConfigFrom").text("Network"),
    )


def _ipam_of(data: GoStruct) -> IPAMOptions:
    configs = data.converted("Config", RANGE.from_struct)
    return IPAMOptions(data.text("Driver") or IPAM_DRIVER, configs, data.map("Options"))


def show_network_request(spec: NetworkSpec) -> dict[str, Any]:
    """Convert a network spec to the request that creates it."""
    return {
        "Name": spec.name,
        "Driver": spec.driver,
        "EnableIPv6": spec.ipv6,
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "IPAM": {
            "Driver": spec.ipam.driver,
            "Config": [RANGE.show_all_fields(config) for config in spec.ipam.configs],
            "Options": dict(spec.ipam.options),
        },
        "Options": dict(spec.driver_options),
        "Labels": dict(spec.labels),
        **omitempty(Ingress=spec.ingress, ConfigFrom=omitempty(Network=spec.config_from)),
    }


def show_network(network: Network, version: ApiVersion) -> dict[str, Any]:
    """Convert a network to JSON for a list, without what runs on this node."""
    spec = network.spec
    is_allocated = bool(network.ipam)
    return {
        "Name": spec.name,
        "Id": network.id,
        "Created": format_time(network.created_at),
        "Scope": SCOPE,
        "Driver": spec.driver,
        **omitempty(EnableIPv4=version >= WITH_IPV4),
        "EnableIPv6": spec.ipv6,
        "IPAM": {
            "Driver": (spec.ipam.driver or IPAM_DRIVER) if is_allocated else "",
            "Options": (dict(spec.ipam.options) or None) if is_allocated else None,
            "Config": [RANGE.show(_as_written(config, spec)) for config in network.ipam],
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": spec.config_from},
        "ConfigOnly": False,
        "Containers": None,
        "Options": _options(network) or None,
        "Labels": dict(spec.labels) or None,
    }


def _as_written(allocated: IPAMConfig, spec: NetworkSpec) -> IPAMConfig:
    """Return a range with its subnet spelled as in the request, because clients compare text."""
    for given in spec.ipam.configs:
        with suppress(ValueError):  # a range need not name a subnet
            if ip_network(given.subnet, strict=False) == ip_network(allocated.subnet):
                allocated = replace(allocated, range=given.range or allocated.range)
                return _with_strict_prefixes(replace(allocated, subnet=given.subnet))
    return _with_strict_prefixes(allocated)


def _with_strict_prefixes(config: IPAMConfig) -> IPAMConfig:
    """Drop the leading zeros of prefix lengths. The CLI of Docker 29 cannot parse them."""
    subnet, range = (re.sub(r"/0+(?=\d)", "/", text) for text in (config.subnet, config.range))
    return replace(config, subnet=subnet, range=range)


def _options(network: Network) -> dict[str, str]:
    """Return the requested driver options, and the options that the driver chose (VXLAN ids)."""
    return dict(sorted({**network.spec.driver_options, **network.driver_state}.items()))


# -- in a task


def show_attached_network(network: Network) -> dict[str, Any]:
    """Convert a network to JSON as part of a task's attachment."""
    spec = network.spec
    document = {
        **common_fields(network),
        "Spec": {
            **name_and_labels(spec.name, spec.labels),
            "DriverConfiguration": {}
            if spec == DEFAULT_INGRESS
            else driver(spec.driver, spec.driver_options),
            **omitempty(
                IPv6Enabled=spec.ipv6,
                Internal=spec.internal,
                Attachable=spec.attachable,
                Ingress=spec.ingress,
                IPAMOptions=_show_requested_ipam(spec),
                ConfigFrom=omitempty(Network=spec.config_from),
            ),
            "Scope": SCOPE,
        },
        "DriverState": driver(spec.driver, _options(network)) if network.driver_state else {},
    }
    if network.ipam:
        document["IPAMOptions"] = {
            "Driver": driver(spec.ipam.driver or IPAM_DRIVER, spec.ipam.options),
            "Configs": _show_ranges(network.ipam),
        }
    return document


def _show_ranges(configs: tuple[IPAMConfig, ...]) -> list[dict[str, Any] | None]:
    return [ATTACHMENT_RANGE.show(_with_strict_prefixes(config)) for config in configs]


def _show_requested_ipam(spec: NetworkSpec) -> dict[str, Any]:
    """Return the IPAM options that were requested; empty for the swarm's own network."""
    if spec == DEFAULT_INGRESS:
        return {"Driver": {}}
    if not spec.ipam.driver and not spec.ipam.configs:
        return {}
    return {
        "Driver": driver(spec.ipam.driver, spec.ipam.options),
        **omitempty(Configs=_show_ranges(spec.ipam.configs)),
    }
