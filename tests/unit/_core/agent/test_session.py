"""The agent's session with the leader."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._base.env import Rng
from pyswarm._core.agent import (
    AgentStopped,
    DescriptionChanged,
    FromManager,
    ManagersKnown,
    Operation,
    SavedTask,
    SessionLost,
    Started,
    Stop,
    Tick,
)
from pyswarm._core.agent.remotes import BAD, BIAS, GOOD, Remotes
from pyswarm._core.agent.reporter import TRANSIENT_DELAY_SECONDS
from pyswarm.model.encoding.formats import introduced
from pyswarm.model.objects import Network, Node, NodeDescription, TaskStatus
from pyswarm.model.replace import replace
from pyswarm.model.session import (
    Assignments,
    Heartbeat,
    HeartbeatAnswer,
    ReportStatus,
    SessionChanged,
    SessionOpened,
    SessionRefused,
    StatusRecorded,
    Trust,
)
from pyswarm.model.specs import NetworkSpec
from pyswarm.model.states import TaskState
from support.agent_harness import (
    LEADER,
    OTHER,
    AgentHarness,
    make_task,
    opened,
    performed,
    reports,
    sent,
)


def tick_until(world: AgentHarness, kind: type, limit: float = 60.0) -> float:
    """Advance from deadline to deadline until ``kind`` is sent, and return the elapsed time."""
    begin = world.now
    while world.now - begin < limit:
        wake = world.agent.wake_at()
        assert wake is not None
        world.now = max(world.now, wake)
        if sent(world.step(Tick()), kind):
            return world.now - begin
    raise AssertionError(f"no {kind.__name__} within {limit} s")


def test_nothing_happens_until_a_manager_is_known() -> None:
    world = AgentHarness()
    assert world.step(Tick()) == []
    assert world.agent.wake_at() is None
    (hello,) = opened(world.step(ManagersKnown((LEADER,))))
    assert (hello.session_id, hello.description.hostname) == ("", "node-1")


def test_the_first_heartbeat_leaves_at_once_and_then_one_a_period() -> None:
    world = AgentHarness()
    assert sent(world.open(), Heartbeat) == [Heartbeat("session-1")]
    world.assign()
    world.now += 1
    world.say(HeartbeatAnswer("session-1", 4.5, world.sequence))
    assert world.agent.wake_at() == world.now + 4.5
    world.now += 4.4
    assert sent(world.step(Tick()), Heartbeat) == []
    world.now += 0.1
    assert sent(world.step(Tick()), Heartbeat) == [Heartbeat("session-1")]


def test_an_unanswered_heartbeat_ends_the_session_and_the_old_id_is_offered() -> None:
    world = AgentHarness()
    world.open()
    world.assign()
    world.now += 5
    world.step(Tick())
    assert world.agent.session_id == ""
    assert world.agent.reason == "heartbeat timed out"
    tick_until(world, type(opened(world.effects)[0]))
    assert opened(world.effects)[-1].session_id == "session-1"


def test_an_unanswered_call_for_a_session_times_out() -> None:
    world = AgentHarness()
    world.step(ManagersKnown((LEADER,)))
    world.now += 5
    world.step(Tick())
    assert world.agent.reason == "session initiation timed out"


def test_a_session_without_assignments_is_given_up() -> None:
    world = AgentHarness()
    world.open()
    world.now += 4
    world.say(HeartbeatAnswer("session-1", 5.0))
    world.now += 1
    world.step(Tick())
    assert (world.agent.session_id, world.agent.reason) == ("", "assignments timed out")


def test_back_off_grows_to_one_period_and_is_reset() -> None:
    world = AgentHarness()
    world.step(ManagersKnown((LEADER,)))
    backoff, waited = 0.0, []
    for _ in range(10):
        world.step(SessionLost(LEADER.addr))
        backoff = min(8.0, 0.1 + 2 * backoff)
        wake = world.agent.wake_at()
        assert wake is not None
        assert world.now <= wake < world.now + min(5.0, backoff)
        waited.append(wake - world.now)
        world.now = wake
        assert opened(world.step(Tick()))
    assert max(waited) > 1.0
    world.say(SessionOpened("session-2", 5.0, Node("n1"), (LEADER,)))
    world.step(SessionLost(LEADER.addr))
    wake = world.agent.wake_at()
    assert wake is not None
    assert wake < world.now + 0.1


def test_tasks_run_on_without_a_session() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    world.done(Operation.PREPARE)
    assert performed(world.step(SessionLost(LEADER.addr))) == []
    assert performed(world.done(Operation.START, Started("c", 1))) == [Operation.WAIT]
    assert world.state() is TaskState.RUNNING


def test_a_refusal_that_names_the_leader_is_followed_at_once_but_only_once() -> None:
    world = AgentHarness()
    world.step(ManagersKnown((OTHER,)))
    refusal = SessionRefused("", "unavailable", "not the leader", LEADER.addr)
    out = world.say(refusal, OTHER)
    assert len(opened(out)) == 1
    assert world.agent.manager is not None
    assert world.agent.manager.addr == LEADER.addr
    back = SessionRefused("", "unavailable", "not the leader", OTHER.addr)
    assert opened(world.say(back, LEADER)) == []
    tick_until(world, type(opened(out)[0]))
    assert world.agent.manager.addr == OTHER.addr


def test_learning_of_a_leader_ends_the_back_off() -> None:
    world = AgentHarness()
    world.open()
    world.assign()
    world.step(SessionLost(LEADER.addr))
    out = world.step(ManagersKnown((LEADER, OTHER), OTHER.addr))
    assert len(opened(out)) == 1
    assert world.agent.manager == OTHER
    world.step(SessionLost(OTHER.addr))
    assert opened(world.step(ManagersKnown((LEADER, OTHER), OTHER.addr))) == []


def test_a_gap_in_the_assignments_opens_the_session_again() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    missed = Assignments("session-1", world.sequence + 2, False, (make_task("t3"),))
    out = world.say(missed)
    assert opened(out)[0].session_id == "session-1"
    assert world.agent.task("t3") is None


def test_lost_last_assignments_are_noticed_by_the_heartbeats() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    assert opened(world.say(HeartbeatAnswer("session-1", 5.0, world.sequence))) == []
    assert opened(world.say(HeartbeatAnswer("session-1", 5.0, world.sequence + 1))) == []
    assert len(opened(world.say(HeartbeatAnswer("session-1", 5.0, world.sequence + 1)))) == 1


def test_lost_node_update_is_detected_by_heartbeats() -> None:
    world = AgentHarness()
    world.open()
    world.assign()
    answer = HeartbeatAnswer("session-1", 5.0, world.sequence, changes=1)
    assert opened(world.say(answer)) == []
    assert len(opened(world.say(answer))) == 1


def test_stale_node_update_is_ignored() -> None:
    world = AgentHarness()
    world.open()
    world.assign()
    world.say(SessionChanged("session-1", Node("n1", version=9), (), 2))
    world.say(SessionChanged("session-1", Node("n1", version=8), (), 1))
    assert world.agent.node == Node("n1", version=9)


def test_stale_trust_roots_from_a_deposed_leader_are_ignored() -> None:
    world = AgentHarness()
    world.open()
    newer = Trust(b"new root", as_of=(20.0, 9))
    world.say(SessionChanged("session-1", Node("n1"), (LEADER, OTHER), 1, newer))
    world.step(SessionLost(LEADER.addr))
    tick_until(world, type(opened(world.effects)[0]))
    older = Trust(b"old root", b"new root", as_of=(20.0, 8))
    world.say(SessionOpened("late", 5.0, Node("n1"), (LEADER,), older), OTHER)
    assert world.agent.session_id == "late"
    assert world.agent.trust == newer
    again = Trust(b"new root", b"next", as_of=(30.0, 4))
    world.say(SessionChanged("late", Node("n1"), (), 1, again), OTHER)
    assert world.agent.trust == again, "an old backup begins at an old version, but later"


def test_node_networks_follow_the_latest_update() -> None:
    world = AgentHarness()
    world.step(ManagersKnown((LEADER,)))
    ingress, private = (Network(id, NetworkSpec(name=id)) for id in ("ingress", "private"))
    opening = SessionOpened("session-1", 5.0, Node("n1"), (LEADER,), networks=(ingress,))
    world.say(opening)
    world.assign()
    assert world.agent.networks == (ingress,)
    update = SessionChanged("session-1", Node("n1"), (), 1, networks=(ingress, private))
    world.say(update)
    world.step(SessionLost(LEADER.addr))
    assert world.agent.networks == (ingress, private), "without a session too"


def test_duplicate_incremental_assignment_is_ignored() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    out = world.assign(make_task("t2"))
    assert performed(out) == [Operation.PREPARE]
    again = Assignments("session-1", world.sequence, False, (make_task("t2"),))
    assert world.say(again) == []


@pytest.mark.parametrize(
    "message",
    [
        HeartbeatAnswer("old", 1.0),
        StatusRecorded("old", 1),
        Assignments("old", 1, True, (make_task("t9"),)),
        SessionChanged("old", Node("n1"), (OTHER,), 1),
        SessionRefused("old", "not_found", "no such session"),
        SessionOpened("old", 5.0, Node("n1")),
    ],
)
def test_messages_of_another_session_are_ignored(message: object) -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    before = world.agent.session_id, world.agent.tasks(), world.agent.manager
    assert world.say(message) == []  # type: ignore[arg-type]
    assert (world.agent.session_id, world.agent.tasks(), world.agent.manager) == before


def test_messages_from_another_manager_are_ignored() -> None:
    world = AgentHarness()
    world.open()
    told = Assignments("session-1", 1, True, (make_task("t9"),))
    assert world.step(FromManager(OTHER, told)) == []


def test_a_refusal_ends_the_open_session() -> None:
    world = AgentHarness()
    world.open()
    world.say(SessionRefused("session-1", "invalid_argument", "session invalid"))
    assert (world.agent.session_id, world.agent.reason) == ("", "session invalid")


def test_a_new_description_opens_the_session_again_at_once() -> None:
    world = AgentHarness()
    world.open()
    world.assign()
    same = DescriptionChanged(NodeDescription(hostname="node-1"))
    assert world.step(same) == []
    out = world.step(DescriptionChanged(NodeDescription(hostname="node-9")))
    assert [o.description.hostname for o in opened(out)] == ["node-9"]
    assert opened(out)[0].session_id == "session-1"


def test_description_changed_while_opening_a_session_is_sent() -> None:
    """The session opens with the old description, so the agent must register again.

    Otherwise a root rotation would wait forever for a node that renewed at this moment.
    """
    world = AgentHarness()
    world.step(ManagersKnown((LEADER,)))
    assert opened(world.step(DescriptionChanged(NodeDescription(hostname="node-9")))) == []
    old = Node("n1", description=introduced(NodeDescription(hostname="node-1")))
    (hello,) = opened(world.say(SessionOpened("session-1", 5.0, old, (LEADER,))))
    assert (hello.session_id, hello.description.hostname) == ("session-1", "node-9")
    again = world.say(SessionOpened("session-2", 5.0, old, (LEADER,)))
    assert (opened(again), world.agent.session_id) == ([], "session-2"), "once is enough"


def test_each_change_of_the_description_during_a_request_reaches_the_leader() -> None:
    world = AgentHarness()
    [hello] = opened(world.step(ManagersKnown((LEADER,))))
    for name in ("node-7", "node-8", "node-9"):
        world.step(DescriptionChanged(NodeDescription(hostname=name)))
        registered = Node("n1", description=hello.description)
        [hello] = opened(world.say(SessionOpened(f"before-{name}", 5.0, registered, (LEADER,))))
        assert hello.description.hostname == name


def test_session_opened_by_a_pre_upgrade_request_is_reopened() -> None:
    """The old request arrives late, and the leader sends no published ports to an old version."""
    world = AgentHarness()
    world.step(ManagersKnown((LEADER,)))
    old = Node("n1", description=NodeDescription(hostname="node-1"))
    (hello,) = opened(world.say(SessionOpened("session-1", 5.0, old, (LEADER,))))
    new = replace(old, description=hello.description)
    out = world.say(SessionOpened("session-2", 5.0, new, (LEADER,)))
    assert sent(out, Heartbeat) == [Heartbeat("session-2")]


def test_a_changed_list_of_managers_is_taken_over() -> None:
    world = AgentHarness()
    world.open()
    world.assign()
    world.say(SessionChanged("session-1", Node("n1", version=9), (OTHER,), 1))
    assert world.agent.node == Node("n1", version=9)
    world.step(SessionLost(LEADER.addr))
    tick_until(world, type(opened(world.effects)[0]))
    assert world.agent.manager == OTHER


# -- reports ---------------------------------------------------------------------------------------


def after_a_moment(world: AgentHarness) -> list[ReportStatus]:
    """Wait for the delay of transient states, and return the agent's reports."""
    world.now += TRANSIENT_DELAY_SECONDS
    return reports(world.step(Tick()))


def test_a_task_that_starts_quickly_is_reported_once() -> None:
    world = AgentHarness()
    world.open()
    assert reports(world.assign(make_task())) == []
    assert reports(world.done(Operation.PREPARE)) == []
    (only,) = reports(world.done(Operation.START, Started("c", 1)))
    assert [(id, s.state) for id, s in only.statuses] == [("t1", TaskState.RUNNING)]


def test_a_task_that_waits_to_be_started_is_reported_at_once() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task(desired=TaskState.READY))
    (ready,) = reports(world.done(Operation.PREPARE))
    assert [(id, s.state) for id, s in ready.statuses] == [("t1", TaskState.READY)]


def test_only_one_report_is_in_flight_and_the_latest_status_wins() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    (first,) = after_a_moment(world)
    assert [(id, s.state) for id, s in first.statuses] == [("t1", TaskState.PREPARING)]
    assert reports(world.done(Operation.PREPARE)) == []
    assert reports(world.done(Operation.START, Started("c", 1))) == []
    (second,) = reports(world.say(StatusRecorded("session-1", first.sequence)))
    assert [(id, s.state) for id, s in second.statuses] == [("t1", TaskState.RUNNING)]
    assert second.sequence == first.sequence + 1
    world.say(StatusRecorded("session-1", second.sequence))
    world.now += 5
    assert reports(world.step(Tick())) == []


def test_an_unanswered_report_is_sent_again_as_it_was() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    (first,) = after_a_moment(world)
    world.say(HeartbeatAnswer("session-1", 60.0, 1))
    world.now += 5
    assert reports(world.step(Tick())) == [first]
    assert reports(world.say(StatusRecorded("session-1", first.sequence))) == []
    world.now += 5
    assert reports(world.step(Tick())) == []


def test_all_statuses_are_resent_in_a_new_session() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task("t1"), make_task("t2"))
    (first,) = after_a_moment(world)
    world.say(StatusRecorded("session-1", first.sequence))
    world.step(SessionLost(LEADER.addr))
    tick_until(world, type(opened(world.effects)[0]))
    (again,) = reports(world.say(SessionOpened("session-2", 5.0, Node("n1"), (LEADER,))))
    assert (again.session_id, again.statuses) == ("session-2", first.statuses)
    assert again.sequence > first.sequence


def test_a_report_holds_at_most_1024_statuses() -> None:
    world = AgentHarness()
    world.open()
    world.assign(*[make_task(f"t{i}") for i in range(1500)])
    (first,) = after_a_moment(world)
    assert len(first.statuses) == 1024
    (second,) = reports(world.say(StatusRecorded("session-1", first.sequence)))
    assert len(second.statuses) == 476


# -- stopping --------------------------------------------------------------------------------------


def test_stop_shuts_down_all_tasks_before_reporting_stopped() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task("t1"), make_task("t2"), make_task("t3", desired=TaskState.READY))
    world.done(Operation.PREPARE, task_id="t1")
    world.done(Operation.START, Started("c", 1), task_id="t1")
    world.done(Operation.PREPARE, task_id="t3")
    out = world.step(Stop())
    assert performed(out) == [Operation.SHUTDOWN, Operation.SHUTDOWN]
    assert world.agent.wake_at() is None
    assert world.done(Operation.SHUTDOWN, task_id="t1") == []
    assert world.done(Operation.SHUTDOWN, task_id="t2") == [AgentStopped()]
    # After a restart, the agent finds that it is gone.
    assert world.state("t1") is TaskState.RUNNING
    assert world.step(Stop()) == []


def test_stopping_without_tasks_is_done_at_once() -> None:
    assert AgentHarness().step(Stop()) == [AgentStopped()]


def test_stopping_with_saved_tasks_waits_for_them() -> None:
    world = AgentHarness({"t1": SavedTask(make_task(), TaskStatus(TaskState.RUNNING))})
    world.step(Tick())
    assert performed(world.step(Stop())) == [Operation.SHUTDOWN]
    assert world.done(Operation.SHUTDOWN) == [AgentStopped()]


# -- the choice of a manager -----------------------------------------------------------------------


def test_manager_choice_favours_healthy_managers_but_excludes_none() -> None:
    remotes = Remotes()
    managers = tuple(attrs.evolve(LEADER, node_id=n, addr=n) for n in "abc")
    remotes.add(managers)
    rng = Rng(3)
    assert {remotes.choose(rng).addr for _ in range(100)} == {"a", "b", "c"}
    remotes.observe("a", GOOD)
    remotes.observe("b", BAD)
    chosen = [remotes.choose(rng).addr for _ in range(2000)]
    assert chosen.count("a") > 1900
    remotes.replace(managers[1:])
    assert {remotes.choose(rng).addr for _ in range(100)} == {"b", "c"}
    assert BIAS > 0
