"""A sample network with services and tasks, for the tests of name resolution."""

from __future__ import annotations

from pyswarm.model import Network, PortConfig
from pyswarm.model.session import NetworkMember, NetworkNews, NetworkService
from pyswarm.model.specs import IPAMConfig, NetworkSpec


def network(id: str, subnet: str) -> Network:
    return Network(id, NetworkSpec(name=id.capitalize()), ipam=(IPAMConfig(subnet),))


def task(service: str, slot: int, *addresses: str, runs: bool = True) -> NetworkMember:
    id = f"{service}{slot}"
    name = f"{service}.{slot}.{id}"
    return NetworkMember(id, "n1", "", addresses, name, service, takes_traffic=runs)


HTTP = PortConfig(name="http", target_port=80, published_port=8080)
BACK = NetworkNews(
    "back",
    network("back", "10.0.1.0/24"),
    services=(
        NetworkService("db", "DB", "10.0.1.2", ("mysql",)),
        NetworkService("web", "web", "", ("example.com",), (HTTP,)),
        NetworkService("idle", "idle"),
    ),
    members=(
        NetworkMember("n1", "n1", "", ("10.0.1.9",), "host-1"),
        task("db", 1, "10.0.1.3"),
        task("db", 2, "10.0.1.4", runs=False),
        task("web", 1, "10.0.1.5", "fd00::5"),
        task("web", 2, "10.0.1.6"),
    ),
)
