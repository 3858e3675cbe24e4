"""Managers compare digests of their states, and one that differs from the majority stops."""

from __future__ import annotations

from itertools import count

import pytest

from pyswarm._core.node.base.messages import ManagerCheck
from pyswarm._core.node.checks import NO_MAJORITY_PROBLEM
from pyswarm._core.node.members.divergence import FIRST_COMPARISON_CHECKS, PAUSE_MIN_CHECKS
from pyswarm._core.node.timekeeping import CORRECT_AFTER_S
from pyswarm._core.store.comparison import SlicedDigest
from pyswarm.model import replace, service_spec
from pyswarm.model.labels import FrozenDict
from pyswarm.model.requests import CreateService, UpdateSwarm
from support.stepped_cluster import SteppedCluster, SteppedHost

VERDICT_S = FIRST_COMPARISON_CHECKS + 5


def with_service(managers: int) -> SteppedCluster:
    cluster = SteppedCluster.formed(managers)
    cluster.ask("m1", CreateService(service_spec("web", image="web", replicas=100)))
    cluster.wait_until(cluster.is_quiet)
    return cluster


def corrupt(host: SteppedHost, text: str = "wrong") -> None:
    rows = host.store._tables["task"].rows
    task = next(iter(rows.values()))
    rows[task.id] = replace(task, message=text)


@pytest.mark.parametrize("name", ["m1", "m3"], ids=["leader", "follower"])
def test_a_manager_that_differs_stops_for_good_and_keeps_its_log(name: str) -> None:
    cluster = with_service(3)
    corrupt(host := cluster[name])
    cluster.wait(VERDICT_S)
    assert [one.name for one in cluster.hosts.values() if one.halted] == [name]
    assert "differs" in host.halt_error.message
    assert [event.level for event in host.events if event.event == "node.failed"] == ["error"]
    assert not host.logs_dropped
    cluster.ask(cluster.settle().name, CreateService(service_spec("later", image="web")))
    host.halt_error = None
    cluster.start(name)
    assert host.machine is None
    assert "differs" in host.halt_error.message


def test_a_difference_is_found_later_too_and_while_writes_go_on() -> None:
    cluster = with_service(3)
    cluster.wait(VERDICT_S)
    corrupt(cluster["m2"])
    deadline = cluster.now + PAUSE_MIN_CHECKS + VERDICT_S
    # The checks arrive late, so the followers have gone past the version to compare.
    cluster.is_held = lambda packet: isinstance(packet.message, ManagerCheck) and number % 2 == 0
    for number in count():
        cluster.ask("m1", CreateService(service_spec(f"s{number}", image="web", replicas=0)))
        cluster.wait(0.5)
        if cluster["m2"].halted or cluster.now > deadline:
            break
    assert [one.name for one in cluster.hosts.values() if one.halted] == ["m2"]


def delay_checks(cluster: SteppedCluster, name: str) -> None:
    cluster.is_held = lambda packet: isinstance(packet.message, ManagerCheck) and packet.to == name


@pytest.mark.long
def test_a_difference_is_found_while_the_swarm_object_keeps_changing() -> None:
    cluster = with_service(3)
    corrupt(cluster["m3"])
    for number in range(VERDICT_S):
        delay_checks(cluster, "m3")
        cluster.wait(1)
        swarm = cluster["m1"].store.swarm
        spec = replace(swarm.spec, labels=FrozenDict({"number": str(number)}))
        cluster.ask("m1", UpdateSwarm(swarm.version, spec))
        cluster.wait(0.1)
        cluster.heal()
        cluster.pump()
    assert [one.name for one in cluster.hosts.values() if one.halted] == ["m3"]


@pytest.mark.long
@pytest.mark.parametrize("differing", [[], ["m3"]], ids=["equal", "different"])
def test_a_comparison_is_repeated_if_a_step_of_the_clock_has_prevented_it(differing) -> None:
    cluster = with_service(3)
    cluster.wait(VERDICT_S)
    leader = cluster["m1"].node.manager.checks._leader
    cluster.wait_until(lambda: leader.checks_to_comparison == CORRECT_AFTER_S)
    for host in cluster.hosts.values():
        host.skew_s = 3600.0
        if host.name in differing:
            corrupt(host)
    cluster.wait_until(lambda: leader.checks_to_comparison == 1)
    delay_checks(cluster, "m3")
    cluster.wait_until(lambda: cluster["m3"].store.swarm.clock_steps > 0)
    cluster.heal()
    cluster.wait(VERDICT_S)
    assert [one.name for one in cluster.hosts.values() if one.halted] == differing


def test_without_a_majority_nobody_stops_and_all_report_the_problem() -> None:
    cluster = with_service(2)
    corrupt(cluster["m2"])
    cluster.wait(VERDICT_S)
    for host in cluster.hosts.values():
        assert host.node.manager.checks.problems(cluster.now) == [NO_MAJORITY_PROBLEM]


def test_a_manager_of_another_release_is_not_compared(monkeypatch) -> None:
    cluster = with_service(3)
    corrupt(cluster["m3"])
    deliver = cluster._deliver

    def from_later_release(packet) -> None:
        if isinstance(packet.message, ManagerCheck) and packet.to == "m3":
            later = replace(packet.message, format=packet.message.format + 1)
            packet = type(packet)(packet.sender, packet.to, later)
        deliver(packet)

    monkeypatch.setattr(cluster, "_deliver", from_later_release)
    cluster.wait(VERDICT_S + PAUSE_MIN_CHECKS)
    assert not any(host.halted for host in cluster.hosts.values())


def test_equal_objects_have_equal_digests_however_they_are_written() -> None:
    def digest(labels: dict[str, str], grace: float) -> str | None:
        spec = service_spec("web", image="web")
        container = replace(spec.task.container, stop_grace_period=grace)
        spec = replace(
            spec, labels=FrozenDict(labels), task=replace(spec.task, container=container)
        )
        return SlicedDigest({"spec": {"web": spec}}).step()

    assert digest({"a": "1", "b": "2"}, 3) == digest({"b": "2", "a": "1"}, 3.0)
    assert digest({"a": "1", "b": "2"}, 3) != digest({"a": "1", "b": "2"}, 3.5)
