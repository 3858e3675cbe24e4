"""Turns that fail or are too large, and the records that deduplicate requests."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm._core.node import Call, FromPeer, Persisted, leadership
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.base.inputs import CallBatch
from pyswarm._core.node.handlers import control
from pyswarm._core.store import TURN_CHANGES_MAX, Transaction
from pyswarm._core.store.records import REQUEST_SECONDS
from pyswarm.errors import AlreadyExists, Internal, OutOfSequence, Unavailable
from pyswarm.model import Availability, TaskState, replace, service_spec
from pyswarm.model.encoding.formats import introduced
from pyswarm.model.requests import (
    CreateNetwork,
    CreateService,
    RemoveService,
    RenewLock,
    Request,
    UpdateNode,
    UpdateService,
)
from pyswarm.model.session import OpenSession, SessionOpened
from pyswarm.model.specs import NetworkSpec
from support.limits import lower
from support.stepped_cluster import TICK_S, SteppedCluster, description, is_append


def service(name: str, replicas: int = 1) -> CreateService:
    return CreateService(service_spec(name, image="web", replicas=replicas))


def test_request_that_raises_does_not_affect_other_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = SteppedCluster.formed(1)
    leader = cluster["m1"]
    term = leader.leadership.term

    def breaks(tx: Transaction, body: Any, context: Context) -> None:
        control.services.create_service(tx, service("half-done"), context)
        raise KeyError("a bug")

    leader.is_disk_held = True
    cluster.send("m1", service("first"))
    monkeypatch.setitem(control.HANDLERS, RemoveService, breaks)
    bad = cluster.send("m1", RemoveService("x"), "bad")
    good = cluster.send("m1", service("good"))
    leader.is_disk_held = False
    assert cluster.answer("m1", good)[1] is None
    error = cluster.error("m1", bad)
    assert isinstance(error, Internal)
    assert error.details["outcome"] == "not_applied"
    assert [one.spec.name for one in leader.store.services()] == ["first", "good"]
    assert leader.store.get("request", "bad") is None
    assert [one.event for one in leader.events if one.level == "critical"] == ["request.failed"]
    assert leader.leadership.term == term


def test_one_turn_creates_addresses_and_places_a_service() -> None:
    """The turn is one log entry, and the response includes the reconcilers' changes."""
    cluster = SteppedCluster.formed(1)
    store = cluster["m1"].store
    spec = service_spec("web", image="web", replicas=3, ports=["8080:80"])
    made = cluster.ask("m1", CreateService(spec))
    tasks = store.tasks_of_service(made.id)
    assert len(tasks) == 3
    first = next(one for one in cluster["m1"].commits if one.version == made.version)
    states = {one.new.state for one in first.changes if one.kind == "task" and one.new}
    assert states == {TaskState.ASSIGNED}
    assert [port.published_port for port in made.endpoint.ports] == [8080]


@pytest.mark.long
def test_ten_thousand_replicas_take_several_turns_and_the_caller_waits_for_one() -> None:
    cluster = SteppedCluster.formed(1)
    leader = cluster["m1"]
    node = leader.store.node("node-m1")
    assert node is not None
    drained = replace(node.spec, availability=Availability.DRAIN)
    cluster.ask("m1", UpdateNode(node.id, node.version, drained))
    begun = len(leader.commits)
    leader.is_disk_held = True
    token = cluster.send("m1", service("large", 10_000))
    cluster.pump()
    cluster.sync("m1")
    value, error = leader.replies[token]
    assert error is None
    so_far = len(leader.store.tasks_of_service(value.id))
    assert 0 < so_far <= TURN_CHANGES_MAX
    leader.is_disk_held = False
    cluster.wait_until(lambda: len(leader.store.tasks_of_service(value.id)) == 10_000)
    cluster.wait(1.0)
    sizes = [len(commit.changes) for commit in leader.commits[begun:]]
    assert max(sizes) <= TURN_CHANGES_MAX + 1024, "a turn's budget, and the records beside it"
    slots = {task.slot for task in leader.store.tasks_of_service(value.id)}
    assert slots == set(range(1, 10_001))


def test_requests_arriving_during_a_turn_share_the_next_one() -> None:
    cluster = SteppedCluster.formed(1)
    leader = cluster["m1"]
    leader.is_disk_held = True
    tokens = [cluster.send("m1", service(f"s{number}")) for number in range(20)]
    cluster.pump()
    assert len(leader.unsynced) == 1, "exactly one turn is in flight"
    leader.is_disk_held = False
    versions = [cluster.answer("m1", token)[0].version for token in tokens]
    assert len(set(versions)) == 2


def test_new_session_includes_the_changes_of_its_own_turn() -> None:
    """A node re-registers in the turn that places its first task on a network, and learns of it."""
    cluster = SteppedCluster.formed(1, workers=1)
    network = cluster.ask("m1", CreateNetwork(NetworkSpec(name="back")))
    cluster["m1"].is_disk_held = True
    cluster.send("m1", service("first"))
    cluster.send(
        "m1", CreateService(service_spec("web", image="web", replicas=2, networks=["back"]))
    )
    hello = OpenSession("", introduced(description("w1")))
    cluster.step("m1", FromPeer(cluster["w1"].identity, "w1", hello))
    cluster.is_held = lambda packet: packet.to == "w1"
    cluster["m1"].is_disk_held = False
    cluster.pump()
    told = [one.message for one in cluster.wire if one.to == "w1"]
    [opened] = [one for one in told if isinstance(one, SessionOpened)]
    assert network.id in [one.network_id for one in opened.node.attachments]
    assert network.id in [one.network_id for one in told[-1].networks]


def test_of_two_updates_in_one_turn_the_second_is_out_of_sequence() -> None:
    cluster = SteppedCluster.formed(1)
    leader = cluster["m1"]
    made = cluster.ask("m1", service("web"))
    made = leader.store.service(made.id)
    leader.is_disk_held = True
    cluster.send("m1", service("other"))
    tokens = [
        cluster.send(
            "m1",
            UpdateService(made.id, made.version, service_spec("web", image=image, replicas=1)),
        )
        for image in ("one", "two")
    ]
    leader.is_disk_held = False
    value, error = cluster.answer("m1", tokens[0])
    assert error is None
    assert value.spec.task.container.image == "one"
    error = cluster.error("m1", tokens[1])
    assert isinstance(error, OutOfSequence)
    assert str(error) == "update out of sequence"


def test_a_retry_within_one_turn_is_done_once() -> None:
    cluster = SteppedCluster.formed(1)
    leader = cluster["m1"]
    leader.is_disk_held = True
    cluster.send("m1", service("other"))
    tokens = [cluster.send("m1", service("web"), "same") for _ in range(3)]
    leader.is_disk_held = False
    ids = {cluster.answer("m1", token)[0].id for token in tokens}
    assert len(ids) == 1
    assert leader.store.count("service") == 2


def test_records_of_requests_expire() -> None:
    cluster = SteppedCluster.formed(1)
    store = cluster["m1"].store
    cluster.ask("m1", service("web"), "old")
    assert store.get("request", "old") is not None
    cluster.now += REQUEST_SECONDS
    cluster.wait(TICK_S)
    cluster.ask("m1", service("other"), "new")
    cluster.ask("m1", service("third"), "newer")
    assert store.get("request", "old") is None
    assert store.get("request", "new") is not None


def test_request_is_rejected_when_the_queue_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    lower(monkeypatch, leadership.QUEUED, 3)
    cluster = SteppedCluster.formed(1)
    cluster["m1"].is_disk_held = True
    cluster.send("m1", service("first"))
    for number in range(3):
        cluster.send("m1", service(f"s{number}"))
    error = cluster.error("m1", cluster.send("m1", service("late")))
    assert isinstance(error, Unavailable)
    assert error.outcome == "not_applied"
    assert error.details["limit"] == leadership.QUEUED.quantity


def test_a_renewal_gets_a_place_in_a_full_queue() -> None:
    limit, renewal = leadership.QUEUED, RenewLock("lease")
    assert leadership.overload_error(limit, limit.maximum, renewal) is None
    assert leadership.overload_error(limit, 2 * limit.maximum, renewal) is not None


def test_disk_failure_ends_leadership_and_the_write_is_retried() -> None:
    cluster = SteppedCluster.formed(3)
    leader = cluster["m1"]
    leader.is_disk_held = True
    cluster.is_lost = is_append
    token = cluster.send("m1", service("web"), "r")
    cluster.pump()
    number = leader.unsynced[0].number
    cluster.step("m1", Persisted(number, leader.member_id, "No space left on device"))
    assert not leader.leads
    error = cluster.error("m1", token)
    assert isinstance(error, Unavailable)
    assert error.outcome == "unknown"
    assert any(one.event == "disk.failed" for one in leader.events)
    writes = len(leader.unsynced)
    cluster.wait(1.5)
    assert len(leader.unsynced) > writes, "it is asked to write again"


def test_disk_result_for_a_former_membership_is_ignored() -> None:
    cluster = SteppedCluster.formed(3)
    leader = cluster["m1"]
    leader.is_disk_held = True
    cluster.is_lost = is_append
    cluster.send("m1", service("web"), "r")
    cluster.pump()
    number = leader.unsynced[0].number
    assert leader.machine is not None and leader.machine.manager is not None
    before = leader.machine.manager.replica.stable_index
    cluster.step("m1", Persisted(number, leader.member_id + 1))
    assert leader.machine.manager.replica.stable_index == before
    cluster.step("m1", Persisted(number, leader.member_id))
    assert leader.machine.manager.replica.stable_index > before


def test_requests_that_waited_together_share_a_turn() -> None:
    cluster = SteppedCluster.formed(1)
    identity, before = cluster["m1"].identity, cluster["m1"].node.store.version
    wishes = [(900, "a"), (901, "b"), (902, "a")]
    calls = [Call(n, Request(f"id {n}", service(name), identity)) for n, name in wishes]
    cluster.step("m1", CallBatch(tuple(calls)))
    (first, _), (second, _), (third, refused) = (
        cluster.answer("m1", token) for token in (900, 901, 902)
    )
    assert first.version == second.version == before + 1
    assert third is None
    assert isinstance(refused, AlreadyExists)
