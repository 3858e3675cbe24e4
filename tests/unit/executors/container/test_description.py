"""The node description is derived from the engine's information."""

from __future__ import annotations

from pyswarm.executors.container.description import Overrides, from_info
from pyswarm.model.objects import Plugin


def test_a_node_with_podman_takes_services_with_published_ports() -> None:
    """Podman names no ``overlay``, for which the scheduler looks."""
    info = {"NCPU": 2, "MemTotal": 1 << 30, "Plugins": {"Network": ["macvlan"]}}
    found = from_info(info, Overrides(hostname="h"))
    networks = [one.name for one in found.plugins if one.type == "Network"]
    assert networks == ["bridge", "host", "macvlan", "null", "overlay"]
    assert Plugin("Network", "overlay") in found.plugins


def test_podman_advertises_the_json_file_log_driver() -> None:
    found = from_info({"Plugins": {"Log": ["k8s-file", "none"], "Network": None}}, Overrides())
    assert Plugin("Log", "json-file") in found.plugins
