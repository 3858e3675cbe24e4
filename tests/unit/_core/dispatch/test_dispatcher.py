"""The leader's sessions: registration, heartbeat timeouts, status reports and notifications."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm._core.dispatch.dispatcher import (
    GRACE_PERIODS,
    PERIOD_JITTER,
    RATE_COUNT,
    RATE_WINDOW_S,
    TAKEOVER_PERIODS,
)
from pyswarm.model import (
    Availability,
    Certificate,
    Network,
    NetworkAttachment,
    NetworkSpec,
    Node,
    NodeSpec,
    NodeState,
    Role,
    RootCAState,
    RootRotation,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
    replace,
)
from pyswarm.model.encoding.formats import FORMAT, OLDEST_FORMAT
from pyswarm.model.session import (
    Assignments,
    HeartbeatAnswer,
    ManagerAddress,
    SessionChanged,
    SessionRefused,
    StatusRecorded,
    Trust,
)
from support.dispatcher_harness import LONGEST, MANAGERS, PERIOD, SHORTEST, DispatcherHarness


def task(id: str, node: str, state: TaskState = TaskState.ASSIGNED, **changes: Any) -> Task:
    return Task(
        id=id, spec=TaskSpec(), service_id="s", slot=1, node_id=node, state=state, **changes
    )


def status(state: TaskState) -> TaskStatus:
    return TaskStatus(state=state, at=1.0)


# -- registration


def test_a_session_opens_with_node_managers_and_tasks() -> None:
    harness = DispatcherHarness("n")
    harness.write(task("t", "n"), task("other", "x"))
    node = harness.store.node("n")
    assert harness.dispatcher.admits(node, "n", "n:1", harness.now)
    harness.dispatcher.opened(node, "n:1", harness.store, MANAGERS, harness.now)
    opened, assignments = harness.said("n")
    assert (opened.node, opened.managers) == (node, MANAGERS)
    assert [one.id for one in assignments.tasks] == ["t"]
    assert harness.dispatcher.session_ids() == {"n": opened.session_id}


def test_an_unknown_node_is_refused() -> None:
    harness = DispatcherHarness()
    assert not harness.dispatcher.admits(None, "x", "x:1", harness.now)
    [refusal] = harness.said()
    assert refusal == SessionRefused("", "not_found", "node not found")


def test_registrations_are_limited() -> None:
    harness = DispatcherHarness("n")
    node = harness.store.node("n")
    admitted = []
    for _ in range(RATE_COUNT + 3):
        harness.now += 0.5
        admitted.append(harness.dispatcher.admits(node, "n", "n", harness.now))
    assert admitted == [True] * (RATE_COUNT + 1) + [False] * 2
    refusals = harness.said()
    assert {(one.code, one.message) for one in refusals} == {
        ("unavailable", "node n exceeded rate limit count of registrations")
    }
    harness.now += RATE_WINDOW_S
    assert harness.dispatcher.admits(node, "n", "n", harness.now), "refused ones do not prolong it"


def test_a_quiet_time_does_not_raise_the_limit_on_registrations() -> None:
    harness = DispatcherHarness("n")
    node = harness.store.node("n")
    assert harness.dispatcher.admits(node, "n", "n", harness.now)
    harness.now += 100 * RATE_WINDOW_S
    admitted = [harness.dispatcher.admits(node, "n", "n", harness.now) for _ in range(20)]
    assert sum(admitted) == RATE_COUNT + 1


def test_a_burst_of_registrations_does_not_lock_a_node_out_for_the_whole_window() -> None:
    harness = DispatcherHarness("n")
    node = harness.store.node("n")
    admitted_at = [
        tenth / 10
        for tenth in range(10 * int(RATE_WINDOW_S))
        if harness.dispatcher.admits(node, "n", "n", harness.now + tenth / 10)
    ]
    assert admitted_at == [0.0, 0.1, 0.2, 0.3, 2.7, 5.4]


def test_registrations_that_are_seconds_apart_are_never_limited() -> None:
    harness = DispatcherHarness("n")
    for _ in range(3 * RATE_COUNT):
        harness.now += RATE_WINDOW_S / RATE_COUNT
        assert harness.dispatcher.admits(harness.store.node("n"), "n", "n", harness.now)


@pytest.mark.parametrize(
    ("changes", "is_admitted"),
    [
        ({"root_ca": RootCAState(rotation=RootRotation(b"next root"))}, True),
        ({"root_ca": RootCAState(cert=b"next root")}, True),
        ({"format": FORMAT}, False),
    ],
    ids=["rotation begins", "rotation ends", "same roots"],
)
def test_a_change_of_the_roots_lets_nodes_register_again(
    changes: dict[str, Any], is_admitted: bool
) -> None:
    harness = DispatcherHarness("n")
    harness.commit(replace(harness.store.swarm, format=OLDEST_FORMAT))
    for _ in range(RATE_COUNT + 1):
        harness.open("n")
    assert harness.commit(replace(harness.store.swarm, **changes))
    assert harness.dispatcher.admits(harness.store.node("n"), "n", "n", harness.now) is is_admitted


def test_a_new_session_ends_the_old_one() -> None:
    harness = DispatcherHarness("n")
    old = harness.open("n")
    new = harness.open("n")
    assert old != new
    harness.dispatcher.heartbeat("n", "n", old, harness.now)
    assert harness.said() == [SessionRefused(old, "invalid_argument", "session invalid")]
    harness.dispatcher.reported("n", "n", old, 1, [("t", status(TaskState.RUNNING))])
    assert harness.said() == [SessionRefused(old, "invalid_argument", "session invalid")]
    assert not harness.dispatcher.has_reports
    harness.dispatcher.heartbeat("n", "n", new, harness.now)
    assert isinstance(harness.said()[0], HeartbeatAnswer)


# -- heartbeat timeouts


def test_node_is_down_after_three_missed_heartbeats() -> None:
    harness = DispatcherHarness("n")
    session = harness.open("n")
    harness.now += GRACE_PERIODS * SHORTEST - 0.1
    assert harness.silent() == ()
    harness.dispatcher.heartbeat("n", "n", session, harness.now)
    [answer] = harness.said()
    assert SHORTEST <= answer.period <= LONGEST
    harness.now += GRACE_PERIODS * answer.period - 0.1
    assert harness.silent() == ()
    at = harness.dispatcher.wake_at()
    assert at is not None
    harness.now = at
    assert harness.silent() == (("n", NodeState.DOWN, "heartbeat failure"),)
    assert harness.silent() == (), "once"
    assert harness.dispatcher.session_ids() == {}
    harness.dispatcher.heartbeat("n", "n", session, harness.now)
    assert isinstance(harness.said()[0], SessionRefused)


def test_nothing_is_kept_of_nodes_that_come_and_go() -> None:
    harness = DispatcherHarness("n")
    assert harness.dispatcher.admits(harness.store.node("n"), "n", "n", harness.now)
    harness.commit(gone=(("node", "n"),))
    assert not harness.dispatcher._attempts and not harness.dispatcher._deadline_of


def test_busy_leader_extends_heartbeat_deadlines() -> None:
    """Heartbeats that arrived during the delay may still be unread."""
    harness = DispatcherHarness("n")
    session = harness.open("n")
    deadline = harness.dispatcher.wake_at()
    assert deadline is not None
    harness.now = deadline + 2.0
    assert harness.dispatcher.expired(harness.store, harness.now) == ()
    assert harness.dispatcher.wake_at() == harness.now + 2.0
    harness.dispatcher.heartbeat("n", "n", session, harness.now)
    (answer,) = harness.said()
    assert harness.dispatcher.wake_at() == harness.now + GRACE_PERIODS * answer.period
    harness.now += GRACE_PERIODS * answer.period + 1000.0
    assert harness.dispatcher.expired(harness.store, harness.now) == ()
    assert harness.dispatcher.wake_at() == harness.now + GRACE_PERIODS * PERIOD
    harness.now += GRACE_PERIODS * PERIOD
    assert [id for id, _, _ in harness.dispatcher.expired(harness.store, harness.now)] == ["n"]


def test_leader_stalled_before_a_deadline_extends_it() -> None:
    """The leader wakes in time for the deadline, but was stalled for most of the period."""
    harness = DispatcherHarness("n")
    harness.open("n")
    harness.dispatcher.slept(0.05)  # ordinary scheduling delay, which is ignored
    deadline = harness.dispatcher.wake_at()
    assert deadline is not None
    for seconds in (1.0, 2.0):
        harness.dispatcher.slept(seconds)
    harness.now = deadline
    assert harness.silent() == ()
    assert harness.dispatcher.wake_at() == harness.now + 3.0
    harness.now += 3.0
    assert [id for id, _, _ in harness.silent()] == ["n"]
    assert harness.dispatcher.wake_at() is None


def test_new_leader_doubles_the_heartbeat_deadline() -> None:
    harness = DispatcherHarness("n", state=NodeState.UNKNOWN)
    assert harness.dispatcher.wake_at() == harness.now + TAKEOVER_PERIODS * PERIOD
    harness.now += TAKEOVER_PERIODS * PERIOD
    text = 'heartbeat failure for node in "unknown" state'
    assert harness.silent() == (("n", NodeState.DOWN, text),)


def test_down_nodes_have_no_heartbeat_deadline() -> None:
    assert DispatcherHarness("n", state=NodeState.DOWN).dispatcher.wake_at() is None


def test_new_node_gets_a_heartbeat_deadline() -> None:
    harness = DispatcherHarness()
    harness.commit(Node(id="new"))
    assert harness.dispatcher.wake_at() == harness.now + TAKEOVER_PERIODS * PERIOD


def test_node_does_not_time_out_while_its_registration_is_pending() -> None:
    """Its old deadline may pass in between; it must not be down with an open session."""
    harness = DispatcherHarness("n")
    harness.open("n")
    harness.now += GRACE_PERIODS * SHORTEST - 0.1
    node = harness.store.node("n")
    assert harness.dispatcher.admits(node, "n", "n", harness.now)
    harness.now += GRACE_PERIODS * (LONGEST - SHORTEST) + 1.0
    assert harness.silent() == ()
    harness.dispatcher.opened(node, "n", harness.store, MANAGERS, harness.now)
    assert harness.silent() == ()


def test_changed_period_is_sent_with_the_next_heartbeat_answer() -> None:
    harness = DispatcherHarness("n")
    session = harness.open("n")
    harness.dispatcher.set_period(1.0)
    harness.dispatcher.heartbeat("n", "n", session, harness.now)
    [answer] = harness.said()
    assert answer.period == pytest.approx(1.0, rel=PERIOD_JITTER)
    harness.now += 3.4
    assert harness.silent() == (("n", NodeState.DOWN, "heartbeat failure"),)


# -- reports


def test_latest_status_report_wins() -> None:
    harness = DispatcherHarness("n", "m")
    one, two = harness.open("n"), harness.open("m")
    dispatcher = harness.dispatcher
    dispatcher.reported("n", "n", one, 1, [("t", status(TaskState.STARTING))])
    dispatcher.reported("m", "m", two, 7, [("x", status(TaskState.RUNNING))])
    dispatcher.reported("n", "n", one, 2, [("t", status(TaskState.RUNNING))])
    dispatcher.reported("n", "n", one, 1, [("t", status(TaskState.PREPARING))])
    assert dispatcher.has_reports
    taken = list(dispatcher.take_reports(100))
    assert taken == [
        ("n", 2, (("t", status(TaskState.RUNNING)),)),
        ("m", 7, (("x", status(TaskState.RUNNING)),)),
    ]
    assert not dispatcher.has_reports
    dispatcher.recorded("n", 2)
    assert harness.said() == [StatusRecorded(one, 2)]
    dispatcher.recorded("gone", 2)
    assert harness.said() == []


def test_reports_are_batched_by_whole_nodes_up_to_the_limit() -> None:
    harness = DispatcherHarness("a", "b", "c")
    for id in ("a", "b", "c"):
        session = harness.open(id)
        statuses = [(f"{id}{n}", status(TaskState.RUNNING)) for n in range(3)]
        harness.dispatcher.reported(id, id, session, 1, statuses)
    assert [node for node, _, _ in harness.dispatcher.take_reports(4)] == ["a", "b"]
    assert [node for node, _, _ in harness.dispatcher.take_reports(4)] == ["c"]


def test_a_new_session_drops_reports_of_the_old() -> None:
    harness = DispatcherHarness("n")
    harness.dispatcher.reported("n", "n", harness.open("n"), 1, [("t", status(TaskState.RUNNING))])
    harness.open("n")
    assert not harness.dispatcher.has_reports


# -- commits


def test_commit_is_sent_only_to_affected_nodes() -> None:
    harness = DispatcherHarness("n", "m")
    harness.open("n")
    harness.open("m")
    messages = harness.commit(task("t", "n"))
    assert [type(one) for one in messages] == [Assignments]
    assert [one.id for one in messages[0].tasks] == ["t"]
    stored = harness.store.task("t")
    assert harness.commit(task("new", "", TaskState.NEW)) == []
    assert harness.commit(replace(stored, state=TaskState.RUNNING)) == [], "its own words"
    stored = harness.store.task("t")
    [message] = harness.commit(replace(stored, desired_state=TaskState.SHUTDOWN))
    assert message.sequence == 3
    [message] = harness.commit(gone=(("task", "t"),))
    assert message.removed_tasks == ("t",)


def test_newly_assigned_task_is_sent_to_its_node() -> None:
    harness = DispatcherHarness("n")
    harness.open("n")
    assert harness.commit(task("t", "", TaskState.PENDING)) == []
    stored = harness.store.task("t")
    [message] = harness.commit(replace(stored, node_id="n", state=TaskState.ASSIGNED))
    assert [one.id for one in message.tasks] == ["t"]


def test_node_is_sent_relevant_changes_to_its_own_object() -> None:
    harness = DispatcherHarness("n")
    harness.open("n")
    node = harness.store.node("n")
    assert harness.commit(replace(node, state=NodeState.READY, message="said itself")) == []
    for changes in (
        {"spec": NodeSpec(availability=Availability.DRAIN)},
        {"role": Role.MANAGER},
        {"certificate": Certificate(Role.WORKER, cn="n")},
    ):
        node = replace(harness.store.node("n"), **changes)
        [message] = harness.commit(node)
        assert isinstance(message, SessionChanged)
        assert message.node == harness.store.node("n")
        assert message.managers == MANAGERS


def test_trust_roots_are_sent_with_their_timestamp_and_version() -> None:
    harness = DispatcherHarness("n")
    harness.now = 200.0
    harness.open("n")
    changed = replace(harness.store.swarm, root_ca=RootCAState(cert=b"new root"))
    [message] = harness.commit(changed)
    assert (message.trust.root, message.trust.as_of) == (b"new root", (200.0, 3))
    harness.write(task("t", "other"))
    harness.dispatcher.opened(harness.store.node("n"), "n", harness.store, MANAGERS, harness.now)
    assert harness.said()[0].trust == Trust(b"new root", as_of=(200.0, 4), format=FORMAT)


def test_node_is_sent_its_networks() -> None:
    harness = DispatcherHarness("n", "other")
    ingress, private = (Network(id=id, spec=NetworkSpec(name=id)) for id in ("ingress", "private"))
    harness.write(ingress, private, replace(harness.store.node("n"), attachments=on("ingress")))
    node = harness.store.node("n")
    harness.dispatcher.opened(node, "n", harness.store, MANAGERS, harness.now)
    known = {one.id: one for one in harness.store.networks()}
    assert harness.said()[0].networks == (known["ingress"],)
    update, _ = harness.commit(replace(node, attachments=on("ingress", "private")))
    assert update.networks == (known["ingress"], known["private"])
    harness.commit(replace(harness.store.node("n"), attachments=on("private")))
    harness.commit(replace(harness.store.node("other"), attachments=on("ingress")))
    harness.dispatcher.managers_changed(harness.store, MANAGERS)
    assert harness.said()[0].networks == (known["private"],)


def on(*networks: str) -> tuple[NetworkAttachment, ...]:
    return tuple(NetworkAttachment(one, ("10.0.0.2/24",)) for one in networks)


def test_removed_node_is_notified_and_forgotten() -> None:
    harness = DispatcherHarness("n")
    session = harness.open("n")
    assert harness.commit(gone=(("node", "n"),)) == [
        SessionRefused(session, "not_found", "node not found")
    ]
    assert harness.dispatcher.session_ids() == {}
    assert harness.dispatcher.wake_at() is None
    harness.dispatcher.heartbeat("n", "n", session, harness.now)
    assert isinstance(harness.said()[0], SessionRefused)


def test_manager_changes_are_sent_to_every_node() -> None:
    harness = DispatcherHarness("n", "m", "without session")
    harness.open("n")
    harness.open("m")
    new = (*MANAGERS, ManagerAddress("x", "x:1"))
    harness.dispatcher.managers_changed(harness.store, new)
    messages = harness.said()
    assert [one.managers for one in messages] == [new, new]


def test_a_notice_lists_the_managers_as_of_the_commit_that_causes_it() -> None:
    harness = DispatcherHarness("n")
    harness.open("n")
    new = (*MANAGERS, ManagerAddress("x", "x:1"))
    commit = harness.write(replace(harness.store.node("n"), role=Role.MANAGER))
    harness.dispatcher.committed(commit.changes, harness.store, new, harness.now)
    assert [one.managers for one in harness.said()] == [new]
