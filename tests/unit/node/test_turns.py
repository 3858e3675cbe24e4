"""Turns that fail or are too large, and the records that deduplicate requests."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm.errors import AlreadyExists, Internal, OutOfSequence, Unavailable
from pyswarm.model import Availability, Request, TaskState, replace, service_spec
from pyswarm.model.formats import introduced
from pyswarm.model.requests import (
    CreateNetwork,
    CreateService,
    RemoveService,
    UpdateNode,
    UpdateService,
)
from pyswarm.model.session import OpenSession, SessionOpened
from pyswarm.model.specs import NetworkSpec
from pyswarm.node import Call, FromPeer, Persisted, control, leadership
from pyswarm.node.context import Context
from pyswarm.node.inputs import CallBatch
from pyswarm.store import TURN_CHANGES_MAX, Transaction
from pyswarm.store.records import REQUEST_SECONDS
from unit.node.stepped_cluster import TICK_S, Bench, description, is_append


def service(name: str, replicas: int = 1) -> CreateService:
    return CreateService(service_spec(name, image="web", replicas=replicas))


def test_request_that_raises_does_not_affect_other_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = Bench.formed(1)
    leader = bench["m1"]
    term = leader.leadership.term

    def breaks(tx: Transaction, body: Any, context: Context) -> None:
        control.services.create_service(tx, service("half-done"), context)
        raise KeyError("a bug")

    leader.is_disk_held = True
    bench.send("m1", service("first"))
    monkeypatch.setitem(control.HANDLERS, RemoveService, breaks)
    bad = bench.send("m1", RemoveService("x"), "bad")
    good = bench.send("m1", service("good"))
    leader.is_disk_held = False
    assert bench.answer("m1", good)[1] is None
    error = bench.error("m1", bad)
    assert isinstance(error, Internal)
    assert error.details["outcome"] == "not_applied"
    assert [one.spec.name for one in leader.store.services()] == ["first", "good"]
    assert leader.store.get("request", "bad") is None
    assert [one.event for one in leader.events if one.level == "critical"] == ["request.failed"]
    assert leader.leadership.term == term


def test_one_turn_creates_addresses_and_places_a_service() -> None:
    """Law 4: one entry, and the answer has what the reconcilers added to it."""
    bench = Bench.formed(1)
    store = bench["m1"].store
    spec = service_spec("web", image="web", replicas=3, ports=["8080:80"])
    made = bench.ask("m1", CreateService(spec))
    tasks = store.tasks_of_service(made.id)
    assert len(tasks) == 3
    first = next(one for one in bench["m1"].commits if one.version == made.version)
    states = {one.new.state for one in first.changes if one.kind == "task" and one.new}
    assert states == {TaskState.ASSIGNED}
    assert [port.published_port for port in made.endpoint.ports] == [8080]


def test_ten_thousand_replicas_take_several_turns_and_the_caller_waits_for_one() -> None:
    bench = Bench.formed(1)
    leader = bench["m1"]
    node = leader.store.node("node-m1")
    assert node is not None
    drained = replace(node.spec, availability=Availability.DRAIN)
    bench.ask("m1", UpdateNode(node.id, node.version, drained))
    begun = len(leader.commits)
    leader.is_disk_held = True
    token = bench.send("m1", service("large", 10_000))
    bench.pump()
    bench.sync("m1")
    value, error = leader.replies[token]
    assert error is None
    so_far = len(leader.store.tasks_of_service(value.id))
    assert 0 < so_far <= TURN_CHANGES_MAX
    leader.is_disk_held = False
    bench.wait_until(lambda: len(leader.store.tasks_of_service(value.id)) == 10_000)
    bench.wait(1.0)
    sizes = [len(commit.changes) for commit in leader.commits[begun:]]
    assert max(sizes) <= TURN_CHANGES_MAX + 1024, "a turn's budget, and the records beside it"
    slots = {task.slot for task in leader.store.tasks_of_service(value.id)}
    assert slots == set(range(1, 10_001))


def test_requests_arriving_during_a_turn_share_the_next_one() -> None:
    bench = Bench.formed(1)
    leader = bench["m1"]
    leader.is_disk_held = True
    tokens = [bench.send("m1", service(f"s{number}")) for number in range(20)]
    bench.pump()
    assert len(leader.unsynced) == 1, "exactly one turn is in flight"
    leader.is_disk_held = False
    versions = [bench.answer("m1", token)[0].version for token in tokens]
    assert len(set(versions)) == 2


def test_new_session_includes_the_changes_of_its_own_turn() -> None:
    """A node that registers as it was, while its first task of a network is placed, hears of it."""
    bench = Bench.formed(1, workers=1)
    network = bench.ask("m1", CreateNetwork(NetworkSpec(name="back")))
    bench["m1"].is_disk_held = True
    bench.send("m1", service("first"))
    bench.send("m1", CreateService(service_spec("web", image="web", replicas=2, networks=["back"])))
    hello = OpenSession("", introduced(description("w1")))
    bench.step("m1", FromPeer(bench["w1"].identity, "w1", hello))
    bench.is_held = lambda letter: letter.to == "w1"
    bench["m1"].is_disk_held = False
    bench.pump()
    told = [one.message for one in bench.wire if one.to == "w1"]
    [opened] = [one for one in told if isinstance(one, SessionOpened)]
    assert network.id in [one.network_id for one in opened.node.attachments]
    assert network.id in [one.network_id for one in told[-1].networks]


def test_of_two_updates_in_one_turn_the_second_is_out_of_sequence() -> None:
    bench = Bench.formed(1)
    leader = bench["m1"]
    made = bench.ask("m1", service("web"))
    made = leader.store.service(made.id)
    leader.is_disk_held = True
    bench.send("m1", service("other"))
    tokens = [
        bench.send(
            "m1",
            UpdateService(made.id, made.version, service_spec("web", image=image, replicas=1)),
        )
        for image in ("one", "two")
    ]
    leader.is_disk_held = False
    value, error = bench.answer("m1", tokens[0])
    assert error is None
    assert value.spec.task.container.image == "one"
    error = bench.error("m1", tokens[1])
    assert isinstance(error, OutOfSequence)
    assert str(error) == "update out of sequence"


def test_a_retry_within_one_turn_is_done_once() -> None:
    bench = Bench.formed(1)
    leader = bench["m1"]
    leader.is_disk_held = True
    bench.send("m1", service("other"))
    tokens = [bench.send("m1", service("web"), "same") for _ in range(3)]
    leader.is_disk_held = False
    ids = {bench.answer("m1", token)[0].id for token in tokens}
    assert len(ids) == 1
    assert leader.store.count("service") == 2


def test_records_of_requests_expire() -> None:
    bench = Bench.formed(1)
    store = bench["m1"].store
    bench.ask("m1", service("web"), "old")
    assert store.get("request", "old") is not None
    bench.now += REQUEST_SECONDS
    bench.wait(TICK_S)
    bench.ask("m1", service("other"), "new")
    bench.ask("m1", service("third"), "newer")
    assert store.get("request", "old") is None
    assert store.get("request", "new") is not None


def test_request_is_rejected_when_the_queue_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leadership, "QUEUE_MAX", 3)
    bench = Bench.formed(1)
    bench["m1"].is_disk_held = True
    bench.send("m1", service("first"))
    for number in range(3):
        bench.send("m1", service(f"s{number}"))
    error = bench.error("m1", bench.send("m1", service("late")))
    assert isinstance(error, Unavailable)
    assert error.outcome == "not_applied"


def test_disk_failure_ends_leadership_and_the_write_is_retried() -> None:
    bench = Bench.formed(3)
    leader = bench["m1"]
    leader.is_disk_held = True
    bench.is_lost = is_append
    token = bench.send("m1", service("web"), "r")
    bench.pump()
    number = leader.unsynced[0].number
    bench.step("m1", Persisted(number, leader.seat, "No space left on device"))
    assert not leader.leads
    error = bench.error("m1", token)
    assert isinstance(error, Unavailable)
    assert error.outcome == "unknown"
    assert any(one.event == "disk.failed" for one in leader.events)
    writes = len(leader.unsynced)
    bench.wait(1.5)
    assert len(leader.unsynced) > writes, "it is asked to write again"


def test_disk_result_for_a_former_membership_is_ignored() -> None:
    bench = Bench.formed(3)
    leader = bench["m1"]
    leader.is_disk_held = True
    bench.is_lost = is_append
    bench.send("m1", service("web"), "r")
    bench.pump()
    number = leader.unsynced[0].number
    assert leader.machine is not None and leader.machine.manager is not None
    before = leader.machine.manager.replica.stable_index
    bench.step("m1", Persisted(number, leader.seat + 1))
    assert leader.machine.manager.replica.stable_index == before
    bench.step("m1", Persisted(number, leader.seat))
    assert leader.machine.manager.replica.stable_index > before


def test_requests_that_waited_together_share_a_turn() -> None:
    bench = Bench.formed(1)
    identity, before = bench["m1"].identity, bench["m1"].node.store.version
    wishes = [(900, "a"), (901, "b"), (902, "a")]
    calls = [Call(n, Request(f"id {n}", service(name), identity)) for n, name in wishes]
    bench.step("m1", CallBatch(tuple(calls)))
    (first, _), (second, _), (third, refused) = (
        bench.answer("m1", token) for token in (900, 901, 902)
    )
    assert first.version == second.version == before + 1
    assert third is None
    assert isinstance(refused, AlreadyExists)
