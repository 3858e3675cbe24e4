"""The deadlines of stopping nodes, the limits of reports, and what an agent is told."""

import pytest

from pyswarm._base.env import Rng
from pyswarm._core.dispatch import Dispatcher, dispatcher, tables
from pyswarm._core.dispatch.session import Session, is_stable
from pyswarm.model import (
    ContainerSpec,
    Endpoint,
    EndpointSpec,
    GenericResource,
    ManagerStatus,
    Network,
    NetworkAttachment,
    NetworkSpec,
    Node,
    NodeDescription,
    NodeState,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
    replace,
)
from pyswarm.model.rules.stored_texts import STOPPED, STOPPING
from pyswarm.model.session import Assignments, OpenSession, SessionChanged
from support.dispatcher_harness import MANAGERS, PERIOD, DispatcherHarness


def task(id, grace, state=TaskState.RUNNING):
    return Task(
        id=id,
        service_id="s",
        spec=TaskSpec(container=ContainerSpec(image="web", stop_grace_period=grace)),
        node_id="n",
        state=state,
    )


@pytest.mark.parametrize(
    ("grace", "deadline", "stopped_at", "then"), [(60, 165, 110, 125), (1, 130, 120, 130)]
)
def test_a_stopping_node_is_not_down_while_its_tasks_may_run(grace, deadline, stopped_at, then):
    harness, node = (
        DispatcherHarness("n"),
        Node("n", state=NodeState.DISCONNECTED, message=STOPPING),
    )
    harness.commit(
        task("a", 0), task("b", grace), task("c", 999, TaskState.FAILED), Node("n", addr="a")
    )
    assert harness.dispatcher.wake_at() == 130
    harness.commit(node)
    assert Dispatcher(harness.store, 100, Rng(1), period=PERIOD).wake_at() == deadline
    harness.now = stopped_at
    harness.commit(replace(node, addr="b"))
    assert harness.dispatcher.wake_at() == deadline
    harness.commit(replace(node, message=STOPPED))
    assert harness.dispatcher.wake_at() == then


def test_a_stopping_node_also_gets_the_time_to_withdraw_its_tasks_from_virtual_ips():
    harness = DispatcherHarness("n")
    harness.commit(replace(task("a", 60), networks=(NetworkAttachment("net"),)))
    harness.commit(Node("n", state=NodeState.DISCONNECTED, message=STOPPING))
    assert Dispatcher(harness.store, 100, Rng(1), period=1).wake_at() == 100 + 2 + 60 + 1


def test_a_node_that_is_down_has_no_deadline():
    harness = DispatcherHarness("down", state=NodeState.DOWN)
    harness.commit(Node("down", state=NodeState.DOWN, addr="a"))
    assert harness.dispatcher.wake_at() is None


def test_a_node_that_is_down_and_fails_to_return_is_not_declared_down_again():
    harness = DispatcherHarness("n", state=NodeState.DOWN)
    assert harness.dispatcher.admits(harness.store.node("n"), "n", "n", 100)
    harness.now = harness.dispatcher.wake_at()
    assert harness.silent() == ()


def with_admitted_node():
    harness = DispatcherHarness()
    assert harness.dispatcher.admits(Node("n"), "n", "n", 100)
    harness.commit(Node("n"))
    return harness


def test_an_admitted_node_has_three_periods_to_open_its_session():
    assert with_admitted_node().dispatcher.wake_at() == 100 + 3 * PERIOD


def test_a_session_expires_after_three_of_its_own_periods():
    harness = with_admitted_node()
    harness.dispatcher.opened(Node("n"), "n", harness.store, MANAGERS, 105)
    deadline = 105 + 3 * harness.said()[0].period
    assert harness.dispatcher.wake_at() == deadline
    harness.dispatcher.slept(0.1)  # too short a pause to extend it
    assert harness.dispatcher.expired(harness.store, deadline + 0.05)


def test_a_node_that_has_stopped_loses_its_session_and_gets_no_new_one():
    harness = DispatcherHarness("n")
    harness.open("n")
    (refusal,) = harness.commit(Node("n", state=NodeState.DISCONNECTED))
    assert refusal.code == "unavailable"
    harness.dispatcher.opened(Node("n"), "n", harness.store, MANAGERS, 105)
    assert harness.dispatcher.session_ids() == {}


def test_an_unchanged_task_is_not_sent_again():
    running = task("a", 1)
    assert is_stable(running, running)


@pytest.mark.parametrize(
    "change",
    [
        {"desired_state": TaskState.SHUTDOWN},
        {"spec": TaskSpec()},
        {"networks": (NetworkAttachment("net"),)},
        {"endpoint": Endpoint(EndpointSpec())},
        {"assigned_generic": (GenericResource("gpu", 1),)},
        {"volumes": ("data",)},
        {"is_timed_out": True},
    ],
)
def test_a_task_is_sent_again_if_anything_but_its_status_changes(change):
    running = task("a", 1)
    assert not is_stable(running, replace(running, **change))


def test_a_part_waits_until_the_one_before_it_is_confirmed():
    session = Session("s", "n", "n:1", period=5, deadline=15)
    first, second = (Assignments("s", sequence, False, more=True) for sequence in (1, 2))
    session.queue(first)
    session.queue(second)
    assert [*session.take_sendable()] == [first]
    session.confirm(0)
    assert [*session.take_sendable()] == []
    session.confirm(1)
    assert [*session.take_sendable()] == [second]


@pytest.mark.parametrize(
    ("stored", "sent"),
    [(TaskState.COMPLETE, TaskState.SHUTDOWN), (TaskState.REMOVE, TaskState.REMOVE)],
)
def test_a_task_beyond_its_time_limit_is_told_to_stop(stored, sent):
    store, running = DispatcherHarness("n").store, task("a", 1)
    session = Session("s", "n", "n:1", period=5, deadline=15)
    session.full([running], store)
    session.changed(running, replace(running, is_timed_out=True, desired_state=stored))
    assert session.difference(store).tasks[0].desired_state is sent


def test_only_a_restart_after_a_working_session_resets_the_rate_limit():
    def admits(is_first):
        return harness.dispatcher.admits(Node("n"), "n", "n", harness.now, is_first=is_first)

    harness = DispatcherHarness("n")
    *_, session = (harness.open("n") for _ in range(4))
    assert not admits(True)
    harness.dispatcher.heartbeat("n", "n", session, harness.now)
    assert not admits(False) and admits(True)


def test_a_report_is_split_by_bytes_and_has_the_latest_status_of_each_task():
    harness = DispatcherHarness("n")
    session, own = harness.open("n"), harness.dispatcher
    for sequence, message in (7, "old"), (6, "new"):
        status = TaskStatus(state=TaskState.RUNNING, at=1.0, message=message)
        own.reported("n", "n", session, sequence, [(id, status) for id in "abc"])
    assert [*own.take_reports(9, bytes_max=6)] == [("n", 0, (("a", status), ("b", status)))]
    assert [*own.take_reports(9, bytes_max=6)] == [("n", 7, (("c", status),))]


def test_an_agent_gets_no_notice_of_what_does_not_concern_it():
    harness = DispatcherHarness("n")
    harness.open("n")
    assert harness.commit(replace(harness.store.swarm, data_path_port=1)) == []
    assert harness.commit(Network("o", NetworkSpec("o"))) == []


def notices_of(harness, node):
    return [one for one in harness.commit(node) if isinstance(one, SessionChanged)]


def test_an_agent_gets_a_numbered_notice_when_its_node_becomes_a_manager():
    harness = DispatcherHarness("n")
    harness.open("n")
    promoted = replace(harness.store.node("n"), manager=ManagerStatus(1, "n:1", 1))
    assert len(notices_of(harness, promoted)) == 1
    assert harness.dispatcher._sessions["n"].changes == 1


def test_an_agent_learns_of_the_existing_networks_that_its_node_is_attached_to():
    harness = DispatcherHarness("n")
    harness.open("n")
    harness.commit(Network("o", NetworkSpec("o")))
    attachments = NetworkAttachment("gone"), NetworkAttachment("o")
    (notice,) = notices_of(harness, replace(harness.store.node("n"), attachments=attachments))
    assert [network.id for network in notice.networks] == ["o"]


def test_every_agent_learns_of_a_node_local_network():
    harness = DispatcherHarness("n")
    harness.open("n")
    (notice,) = harness.commit(Network("b", NetworkSpec("b", driver="bridge")))
    assert [network.id for network in notice.networks] == ["b"]


def test_every_agent_learns_of_the_removal_of_a_node_local_network():
    harness = DispatcherHarness("n")
    harness.open("n")
    harness.commit(Network("b", NetworkSpec("b", driver="bridge")))
    (notice,) = harness.commit(gone=(("network", "b"),))
    assert not notice.networks


def test_a_notice_is_not_repeated_with_later_assignments():
    harness = DispatcherHarness("n")
    harness.open("n")
    harness.commit(Network("b", NetworkSpec("b", driver="bridge")))
    assert [type(message) for message in harness.commit(task("a", 1))] == [Assignments]


def test_a_late_stop_of_a_node_that_is_down_sets_no_deadline():
    harness = DispatcherHarness("n", state=NodeState.DOWN)
    for message in STOPPING, STOPPED:
        harness.commit(Node("n", state=NodeState.DISCONNECTED, message=message))
        assert harness.dispatcher.wake_at() is None


def test_a_session_that_waits_for_the_budget_is_opened_in_a_later_step(monkeypatch):
    monkeypatch.setattr(dispatcher, "TASK_BYTES", dispatcher.STEP_BYTES_MAX)
    harness = DispatcherHarness("n", "later")
    harness.write(task("a", 1))
    store, own = harness.store, Dispatcher(harness.store, 100, Rng(1), period=PERIOD, is_paced=True)
    while own.has_backlog:
        own.resume(store, 100)
    for node in store.nodes():
        own.opened(node, node.id, store, MANAGERS, 100)
    assert {message.node_id for message in own.take()} == {"n"}
    own.managers_changed(store, MANAGERS)
    own.resume(store, 100)
    assert [*own.session_ids()] == ["n", "later"]


@pytest.mark.parametrize("is_paced", [True, False])
def test_only_a_paced_dispatcher_leaves_a_part_of_its_tables_for_later(is_paced, monkeypatch):
    monkeypatch.setattr(tables, "OBJECTS_PER_STEP", 1)
    harness = DispatcherHarness("a", "b", "c")
    own = Dispatcher(harness.store, 100, Rng(1), period=PERIOD, is_paced=is_paced)
    assert own.is_loading == own.has_backlog == is_paced


def test_a_task_that_returns_before_the_next_message_is_not_removed():
    store, running = DispatcherHarness("n").store, task("a", 1)
    session = Session("s", "n", "n:1", period=5, deadline=15)
    session.full([running], store)
    session.removed("a")
    session.changed(None, running)
    message = session.difference(store)
    assert (message.tasks, message.removed_tasks) == ((running,), ())


REQUEST = OpenSession("", NodeDescription("n"))


@pytest.mark.parametrize(("nodes", "periods"), [(50, 0.5), (300, 2)])
def test_a_request_counts_as_repeated_for_longer_in_a_larger_swarm(nodes, periods):
    harness = DispatcherHarness(*map(str, range(nodes)))
    own, end = harness.dispatcher, 100 + periods * PERIOD
    own.opened(Node("0"), "a", harness.store, MANAGERS, 100, REQUEST)
    assert own.is_repeated("0", "a", REQUEST, end - 0.1)
    assert not own.is_repeated("0", "a", REQUEST, end)


def test_only_an_equal_request_from_the_same_address_counts_as_repeated():
    own = DispatcherHarness("n").dispatcher
    own.registering["n"] = "a", REQUEST
    assert not own.is_repeated("n", "b", REQUEST, 120)
    assert not own.is_repeated("n", "a", replace(REQUEST, session_id="s"), 120)
    assert own.is_repeated("n", "a", REQUEST, 120)
    assert own.wake_at() == 120 + 3 * PERIOD
