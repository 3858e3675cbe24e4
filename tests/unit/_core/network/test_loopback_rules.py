"""The addresses of networks on a host whose tasks share its network."""

from __future__ import annotations

import attrs

from pyswarm._core.network import LoopbackListener, NetworksView, Port, listener_rules
from pyswarm.model import Network, PortConfig, PublishMode
from pyswarm.model.session import NetworkMember, NetworkNews, NetworkService
from pyswarm.model.settings.loopback import loopback_of
from pyswarm.model.specs import IPAMConfig, NetworkSpec

NETWORK = Network("back", NetworkSpec(name="back"), ipam=(IPAMConfig("10.0.1.0/24"),))
LISTENS = PortConfig(5432, publish_mode=PublishMode.HOST)
GIVEN = PortConfig(80, publish_mode=PublishMode.INGRESS)


def task(number: int, node: str, *ports: PortConfig) -> NetworkMember:
    address = (f"10.0.1.{number}",)
    return NetworkMember(
        f"t{number}", node, "", address, f"db.{number}", "db", (), True, ports, f"{node}:2377"
    )


def view(*members: NetworkMember) -> NetworksView:
    found = NetworksView()
    services = (NetworkService("db", "db", "10.0.1.2"),)
    found.learn([NetworkNews("back", NETWORK, services=services, members=members)], full=True)
    return found


def opened(found: NetworksView, node: str) -> dict[tuple[str, str], list[str]]:
    """Return the target tasks of each listener, keyed by (last octet of the address, port)."""
    return {
        (listener.address.rpartition(".")[2], str(listener.port)): [
            one.task_id for one in rule.targets
        ]
        for rules in listener_rules(found, node).values()
        for listener, rule in rules.items()
    }


def test_a_service_is_open_at_each_port_that_its_tasks_listen_at() -> None:
    found = view(task(3, "n1", LISTENS), task(4, "n2", LISTENS, GIVEN))
    assert opened(found, "n1") == {
        ("2", "5432/tcp"): ["t3", "t4"],
        ("2", "80/tcp"): ["t4"],
        ("4", "5432/tcp"): ["t4"],
        ("4", "80/tcp"): ["t4"],
    }
    assert opened(found, "n2") == {
        ("2", "5432/tcp"): ["t3", "t4"],
        ("2", "80/tcp"): ["t4"],
        ("3", "5432/tcp"): ["t3"],
        ("4", "80/tcp"): ["t4"],  # the program itself listens on an assigned free port
    }


def test_tasks_with_namespaces_get_their_own_listeners() -> None:
    found = view(task(3, "n1", LISTENS), task(4, "n2", LISTENS))
    rules = {
        str(listener.address)
        for one in listener_rules(found, "n1", zone="%router").values()
        for listener in one
    }
    own = {"10.0.1.2%router", "10.0.1.4%router"}  # except the local task, which has its own address
    assert rules == own | {loopback_of(NETWORK, f"10.0.1.{end}") for end in (2, 3, 4)}


def test_removed_or_unhealthy_tasks_are_behind_no_listener() -> None:
    found = view(task(3, "n1", LISTENS), task(4, "n1", LISTENS))
    sick = attrs.evolve(task(3, "n1", LISTENS), takes_traffic=False)
    touched = found.learn([NetworkNews("back", members=(sick,), removed_members=("t4",))])
    assert set(touched) >= {("back", "service", "db"), ("back", "member", "t4")}
    assert not any(listener_rules(found, "n2", touched).values())


def test_networks_of_other_swarms_have_other_loopback_addresses() -> None:
    other = attrs.evolve(NETWORK, id="other")
    assert loopback_of(NETWORK, "10.0.1.2") != loopback_of(other, "10.0.1.2")
    assert LoopbackListener(loopback_of(NETWORK, "10.0.1.2"), Port("tcp", 1)).address.startswith(
        "127."
    )
