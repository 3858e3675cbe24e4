"""Data plane rules from routing updates, load balancing, and the PROXY protocol header."""

from __future__ import annotations

import pytest

from pyswarm._core.network import Balancer, Port, Target, TrafficView, data_plane
from pyswarm._core.network.proxy_protocol import SIGNATURE, proxy_header
from pyswarm.model import PortConfig, PublishMode
from pyswarm.model.session import Backend, Frontend, Traffic
from pyswarm.model.states import Protocol


def frontend(service: str, *ports: tuple[int, int]) -> Frontend:
    return Frontend(service, service, tuple(PortConfig(target, number) for number, target in ports))


def backend(task: str, service: str, *ports: tuple[int, int], node: str = "n1") -> Backend:
    made = tuple(PortConfig(target, number) for number, target in ports)
    return Backend(task, service, node, f"{node}:2377", made)


def told(*updates: Traffic) -> TrafficView:
    view = TrafficView()
    for one in updates:
        view.learn(one)
    return view


def leads_to(view: TrafficView) -> dict[int, list[tuple[str, int]]]:
    return {
        port.number: [(one.task_id, one.port) for one in forward.targets]
        for port, forward in data_plane(view).items()
    }


def test_a_published_port_leads_to_the_tasks_that_run() -> None:
    web = Traffic(True, (frontend("web", (8080, 80)),), (), (backend("a", "web", (8080, 80)),))
    more = Traffic(backends=(backend("b", "web", (8080, 80), node="n2"),))
    assert leads_to(told(web, more)) == {8080: [("a", 80), ("b", 80)]}
    gone = Traffic(removed_backends=("a",))
    assert leads_to(told(web, more, gone)) == {8080: [("b", 80)]}
    assert leads_to(told(web, more, Traffic(removed_frontends=("web",)))) == {}
    assert leads_to(told(web, Traffic(full=True))) == {}


def test_changed_port_is_still_served_by_existing_tasks() -> None:
    old = backend("old", "web", (8080, 80))
    moved = told(Traffic(True, (frontend("web", (9090, 80)),), (), (old,)))
    assert leads_to(moved) == {9090: [("old", 80)]}
    new = backend("new", "web", (8080, 81))
    retargeted = told(Traffic(True, (frontend("web", (8080, 81)),), (), (old, new)))
    assert leads_to(retargeted) == {8080: [("old", 80), ("new", 81)]}


def test_one_number_is_two_ports_in_tcp_and_udp() -> None:
    ports = (PortConfig(53, 5353), PortConfig(53, 5353, Protocol.UDP, PublishMode.INGRESS))
    view = told(Traffic(True, (Frontend("dns", "dns", ports),)))
    assert list(data_plane(view)) == [Port("tcp", 5353), Port("udp", 5353)]


def test_routing_update_returns_the_affected_services() -> None:
    view = told(Traffic(True, (frontend("a", (1, 1)), frontend("b", (2, 2)))))
    assert view.learn(Traffic(backends=(backend("t", "b", (2, 2)),))) == ("b",)
    assert view.learn(Traffic(removed_backends=("t", "unknown"))) == ("b",)


TARGETS = tuple(Target(id, "n1", "n1:2377", 80) for id in ("a", "b", "c"))


def test_balancer_uses_least_connections_then_round_robin() -> None:
    balancer = Balancer(TARGETS)
    chosen = [balancer.choose() for _ in range(6)]
    assert [one.task_id for one in chosen if one] == ["a", "b", "c", "a", "b", "c"]
    balancer.ended("b")
    assert balancer.choose() == TARGETS[1]


def test_a_task_that_was_tried_is_passed_over() -> None:
    balancer = Balancer(TARGETS[:2])
    assert balancer.choose(without={"a"}) == TARGETS[1]
    assert balancer.choose(without={"a", "b"}) is None


def test_a_task_that_was_not_reached_comes_after_the_others() -> None:
    balancer = Balancer(TARGETS[:2])
    balancer.rest("a", until=10.0)
    assert [balancer.choose(now=1.0) for _ in range(3)] == [TARGETS[1]] * 3
    assert balancer.choose(without={"b"}, now=1.0) == TARGETS[0]
    assert balancer.choose(now=11.0) == TARGETS[0]


def test_connection_counts_outlive_a_rule_change() -> None:
    balancer = Balancer(TARGETS[:1])
    balancer.choose()
    balancer.use(TARGETS[1:])
    assert balancer.connections("a") == 1
    balancer.ended("a")
    assert balancer.connections("a") == 0


@pytest.mark.parametrize(
    ("client", "server", "tail"),
    [
        ("192.0.2.1", "192.0.2.2", "11000cc0000201c00002021f901f91"),
        ("::ffff:192.0.2.1", "::ffff:192.0.2.2", "11000cc0000201c00002021f901f91"),
        ("2001:db8::1", "::1", "21002420010db8" + "0" * 23 + "1" + "0" * 31 + "11f901f91"),
    ],
)
def test_proxy_protocol_header_is_encoded(client: str, server: str, tail: str) -> None:
    header = proxy_header((client, 8080), (server, 8081))
    assert header == SIGNATURE + bytes.fromhex("21" + tail)


def test_all_ports_avoid_every_task_of_a_node_that_did_not_answer() -> None:
    near, shared = Target("near", "n2", "n2:2377", 80), {}
    first, second = (Balancer((*TARGETS, near), resting_nodes=shared) for _ in range(2))
    first.cool_down_node("n1", until=10.0)
    assert [one.choose(now=1.0) for one in (first, second) * 3] == [near] * 6
    assert second.choose(without={"near"}, now=1.0) in TARGETS
    assert first.choose(now=11.0) in TARGETS
