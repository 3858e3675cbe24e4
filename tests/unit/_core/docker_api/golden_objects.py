"""Converts recorded Engine JSON to model objects, with the code that mirrors Docker swarms."""

from __future__ import annotations

import json
from base64 import b64decode as b64decode
from pathlib import Path
from typing import Any

from pyswarm._core.docker_api.client import SwarmPart
from pyswarm._core.docker_api.convert.objects import (
    _common_fields,
    config_of as config,
    network_of as network,
    node_of as node,
    secret_of as secret,
    service_of as service,
)
from pyswarm._core.docker_api.convert.task_objects import TaskConverter
from pyswarm.model import IPAMConfig, IPAMOptions, Network, NetworkSpec, Task

__all__ = ["attached", "config", "network", "node", "recorded", "secret", "service", "task"]

API = Path(__file__).parents[3] / "golden" / "api"


def recorded(name: str) -> Any:
    """The answer in a recording."""
    data = json.loads((API / f"{name}.json").read_text())
    return data["response"] if isinstance(data, dict) and "response" in data else data


def task(data: Any) -> Task:
    return TaskConverter().read(data, None)


def attached(data: Any) -> Network:
    """Convert a network from a task's attachment."""
    spec, state = data.get("Spec") or {}, data.get("DriverState") or {}
    requested, allocated = spec.get("IPAMOptions") or {}, data.get("IPAMOptions") or {}
    driver_config = spec.get("DriverConfiguration") or {}
    return Network(
        **_common_fields(data),
        spec=NetworkSpec(
            name=spec.get("Name", ""),
            labels=spec.get("Labels") or {},
            driver=state.get("Name") or driver_config.get("Name") or "overlay",
            driver_options=driver_config.get("Options") or {},
            ipv6=spec.get("IPv6Enabled", False),
            internal=spec.get("Internal", False),
            attachable=spec.get("Attachable", False),
            ingress=spec.get("Ingress", False),
            ipam=IPAMOptions(
                (requested.get("Driver") or {}).get("Name", ""),
                _ranges_of(requested.get("Configs")),
            ),
        ),
        ipam=_ranges_of(allocated.get("Configs")),
        driver_state=state.get("Options") or {},
    )


def _ranges_of(configs: Any) -> tuple[IPAMConfig, ...]:
    return tuple(
        IPAMConfig(config.get("Subnet", ""), config.get("Range", ""), config.get("Gateway", ""))
        for config in configs or ()
    )


def answers() -> dict[SwarmPart, Any]:
    networks = [one for one in recorded("networks_leader") if one["Scope"] == "swarm"]
    return {
        SwarmPart("task"): recorded("tasks_all"),
        SwarmPart("node"): recorded("nodes"),
        SwarmPart("service"): recorded("services"),
        SwarmPart("secret"): recorded("secrets"),
        SwarmPart("network"): networks,
        SwarmPart("swarm"): [recorded("swarm")],
    }
