"""Requests about nodes and the swarm as a whole: their effects and their errors."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm._core.node.handlers import control, nodes
from pyswarm.errors import (
    FailedPrecondition,
    Internal,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    SwarmError,
)
from pyswarm.model import (
    CAConfig,
    Identity,
    NodeDescription,
    NodeSpec,
    NodeState,
    RaftSettings,
    Role,
    SwarmSpec,
    Task,
    TaskSpec,
    TaskState,
    TaskStatus,
)
from pyswarm.model.encoding.formats import FORMAT_LABEL, introduced
from pyswarm.model.requests import (
    JoinNode,
    LeaveNode,
    RecordStatuses,
    RegisterNode,
    RemoveNode,
    SetNodeStates,
    UpdateNode,
    UpdateSwarm,
)
from pyswarm.model.specs import ExternalCA
from support.control_harness import ControlHarness


def refused(harness: ControlHarness, body: Any, error: type[SwarmError], text: str) -> None:
    before = harness.store.digest()
    with pytest.raises(error) as caught:
        harness.ask(body)
    assert str(caught.value) == text
    assert harness.store.digest() == before


# -- joining and leaving


@pytest.mark.parametrize(
    ("token", "role"), [("worker token", Role.WORKER), ("manager token", Role.MANAGER)]
)
def test_the_token_alone_decides_the_role(token: str, role: Role) -> None:
    description = introduced(NodeDescription())
    node = ControlHarness().ask(JoinNode(token=token, addr="a:1", description=description))
    assert node.spec.desired_role is role
    assert node.role is Role.WORKER, "it joins the Raft group later"


@pytest.mark.parametrize("token", ["worker token", "manager token"])
def test_a_node_before_1_5_cannot_join(token: str) -> None:
    description = NodeDescription(engine_labels={FORMAT_LABEL: "11"})
    with pytest.raises(FailedPrecondition, match=r"through 1\.5, or stop all nodes first"):
        ControlHarness().ask(JoinNode(token=token, description=description))


@pytest.mark.parametrize("token", ["", "wrong", "worker toke", "wörker"])
def test_join_with_a_wrong_token_is_rejected(token: str) -> None:
    text = "A valid join token is necessary to join this cluster"
    refused(ControlHarness(), JoinNode(token=token), InvalidArgument, text)


def test_leaving_marks_the_node_down_and_gives_up_its_membership() -> None:
    harness = ControlHarness()
    worker, one, two = harness.node("w"), harness.node("m", manager=1), harness.node("n", manager=2)
    harness.ask(LeaveNode(worker.id))
    left = harness.store.node("w")
    assert left is not None
    assert (left.state, left.message) == (NodeState.DOWN, "node left the swarm")
    assert left.down_at == harness.now
    harness.ask(LeaveNode(one.id))
    left = harness.store.node("m")
    assert left is not None
    assert (left.left_seat, left.should_be_manager, left.state) == (True, False, NodeState.DOWN)
    text = "attempting to demote the last manager of the swarm"
    refused(harness, LeaveNode(two.id, True), FailedPrecondition, text)
    harness.ask(LeaveNode("gone"))


def test_manager_that_left_keeps_its_role_until_demoted() -> None:
    harness = ControlHarness()
    harness.node("m", manager=1), harness.node("n", manager=2)
    harness.ask(LeaveNode("m", True))
    # The node is no longer a Raft member.
    harness.put(attrs.evolve(harness.store.node("m"), role=Role.WORKER, manager=None))
    text = (
        "node m is a cluster manager and is a member of the raft cluster. "
        "It must be demoted to worker before removal"
    )
    for force in (False, True):
        refused(harness, RemoveNode("m", force), FailedPrecondition, text)
    left = harness.store.node("m")
    labelled = attrs.evolve(left.spec, labels={"zone": "a"})
    assert harness.ask(UpdateNode("m", left.version, labelled)).left_seat
    left = harness.store.node("m")
    demoted = attrs.evolve(left.spec, desired_role=Role.WORKER)
    assert not harness.ask(UpdateNode("m", left.version, demoted)).left_seat
    harness.ask(RemoveNode("m"))
    assert harness.store.node("m") is None


# -- settings of nodes


def test_update_node_changes_its_spec() -> None:
    harness = ControlHarness()
    refused(harness, UpdateNode("x", 1, NodeSpec()), NotFound, "node x not found")
    node = harness.node("w")
    changed = harness.ask(UpdateNode("w", node.version, NodeSpec(labels={"zone": "a"})))
    assert dict(changed.spec.labels) == {"zone": "a"}
    stale = UpdateNode("w", node.version, NodeSpec())
    refused(harness, stale, OutOfSequence, "update out of sequence")


def test_an_outdated_update_is_a_conflict_even_if_it_now_looks_like_a_demotion() -> None:
    harness = ControlHarness()
    manager, worker = harness.node("m", manager=1), harness.node("w")
    harness.ask(UpdateNode("w", worker.version, NodeSpec(desired_role=Role.MANAGER)))
    harness.ask(UpdateNode("m", manager.version, NodeSpec(desired_role=Role.WORKER)))
    outdated = UpdateNode("w", worker.version, NodeSpec(labels={"zone": "a"}))
    refused(harness, outdated, OutOfSequence, "update out of sequence")


def test_last_manager_cannot_be_demoted() -> None:
    harness = ControlHarness()
    one, two = harness.node("m", manager=1), harness.node("n", manager=2)
    harness.ask(UpdateNode("m", one.version, NodeSpec(desired_role=Role.WORKER)))
    text = "attempting to demote the last manager of the swarm"
    last = UpdateNode("n", two.version, NodeSpec(desired_role=Role.WORKER))
    refused(harness, last, FailedPrecondition, text)


# -- removal


def test_removing_a_node_revokes_its_certificate() -> None:
    harness = ControlHarness()
    refused(harness, RemoveNode("x"), NotFound, "node x not found")
    harness.node("m", manager=1)
    for force in (False, True):
        refused(
            harness,
            RemoveNode("m", force),
            FailedPrecondition,
            "node m is a cluster manager and is a member of the raft cluster. "
            "It must be demoted to worker before removal",
        )
    harness.node("w")
    text = "node w is not down and can't be removed"
    refused(harness, RemoveNode("w"), FailedPrecondition, text)
    harness.ask(RemoveNode("w", force=True))
    assert harness.store.node("w") is None
    revoked = harness.store.swarm.revoked
    assert [one.node_id for one in revoked] == ["w"]
    assert revoked[0].expires_at == harness.now + harness.store.swarm.spec.ca.node_cert_expiry


def test_a_removed_node_stays_listed_for_as_long_as_its_certificate_may_last() -> None:
    """Its certificate may have been issued before the expiry was shortened."""
    harness = ControlHarness()
    harness.node("m", manager=1)
    harness.node("w")
    harness.node("v")
    longest = harness.store.swarm.spec.ca.node_cert_expiry
    shorter = SwarmSpec(ca=CAConfig(node_cert_expiry=3600.0))
    changed = harness.ask(UpdateSwarm(harness.store.swarm.version, shorter))
    shortened_at = harness.now
    harness.ask(UpdateSwarm(changed.version, shorter))
    harness.ask(RemoveNode("w", force=True))
    assert harness.store.swarm.revoked[0].expires_at == shortened_at + longest
    harness.now += longest + nodes.REVOKED_FOR_S
    harness.ask(RemoveNode("v", force=True))
    last = harness.store.swarm.revoked[-1]
    assert (last.node_id, last.expires_at) == ("v", harness.now + 3600.0)


@pytest.mark.parametrize("state", [NodeState.UNKNOWN, NodeState.DISCONNECTED, NodeState.DOWN])
def test_node_that_is_not_ready_can_be_removed(state: NodeState) -> None:
    harness = ControlHarness()
    harness.node("w", state)
    harness.ask(RemoveNode("w"))
    assert harness.store.node("w") is None


def test_tasks_of_a_removed_node_are_orphans() -> None:
    harness = ControlHarness()
    harness.node("w", NodeState.DOWN)
    for id, state in (("run", TaskState.RUNNING), ("end", TaskState.FAILED)):
        harness.put(Task(id=id, spec=TaskSpec(), service_id="s", slot=1, node_id="w", state=state))
    harness.ask(RemoveNode("w"))
    run, end = harness.store.task("run"), harness.store.task("end")
    assert run is not None
    assert end is not None
    assert run.state is TaskState.ORPHANED
    assert run.message == "Task belonged to a node that has been deleted"
    assert end.state is TaskState.FAILED
    # A report that the node sent before it learnt of its removal is ignored.
    harness.ask(RecordStatuses("w", (("run", status(TaskState.RUNNING, pid=7)),), "m"))
    assert harness.store.task("run") == run


def test_old_revocations_are_dropped() -> None:
    harness = ControlHarness()
    for id in ("a", "b"):
        harness.node(id, NodeState.DOWN)
    harness.ask(RemoveNode("a"))
    harness.now += harness.store.swarm.spec.ca.node_cert_expiry + 8 * 24 * 3600
    harness.ask(RemoveNode("b"))
    assert [one.node_id for one in harness.store.swarm.revoked] == ["b"]


# -- what the leader's dispatcher asks


def test_registration_marks_the_node_ready_and_updates_its_description() -> None:
    harness = ControlHarness()
    description = NodeDescription(hostname="new")
    refused(harness, RegisterNode("x", description), NotFound, "node not found")
    harness.node("w", NodeState.DOWN)
    node = harness.ask(RegisterNode("w", description, "w:9"))
    assert (node.state, node.message, node.addr) == (NodeState.READY, "", "w:9")
    assert node.hostname == "new"
    assert node.down_at == 0.0


def test_node_state_changes_are_recorded() -> None:
    harness = ControlHarness()
    harness.node("w")
    harness.ask(
        SetNodeStates((("w", NodeState.DOWN, "heartbeat failure"), ("x", NodeState.DOWN, "")))
    )
    node = harness.store.node("w")
    assert node is not None
    assert (node.state, node.message, node.down_at) == (
        NodeState.DOWN,
        "heartbeat failure",
        harness.now,
    )
    before = harness.store.node("w")
    harness.ask(SetNodeStates((("w", NodeState.DOWN, "again"),)))
    assert harness.store.node("w") == before, "a node goes down once"


def status(state: TaskState, **changes: Any) -> TaskStatus:
    return attrs.evolve(TaskStatus(state=state, at=5.0), **changes)


def test_task_status_reports_only_move_forward() -> None:
    harness = ControlHarness()
    for id, node in (("mine", "w"), ("other", "v")):
        harness.put(
            Task(
                id=id,
                spec=TaskSpec(),
                service_id="s",
                slot=1,
                node_id=node,
                state=TaskState.ASSIGNED,
            )
        )

    def report(*statuses: tuple[str, TaskStatus]) -> Any:
        harness.ask(RecordStatuses("w", statuses, "m"))
        return harness.store.task("mine")

    refused(
        harness,
        RecordStatuses(
            "w", (("mine", status(TaskState.RUNNING)), ("other", status(TaskState.RUNNING)))
        ),
        PermissionDenied,
        "cannot update a task not assigned this node",
    )
    task = report(("mine", status(TaskState.RUNNING, pid=7)), ("gone", status(TaskState.FAILED)))
    assert (task.state, task.pid, task.applied_by) == (TaskState.RUNNING, 7, "m")
    assert task.running_at == task.applied_at == harness.now
    same = report(("mine", status(TaskState.RUNNING, pid=7, at=9.0)))
    assert same == task, "times alone are no change"
    assert report(("mine", status(TaskState.STARTING))) == task, "a task never goes back"
    failed = report(("mine", status(TaskState.FAILED, exit_code=3, err="exit 3")))
    assert (failed.state, failed.exit_code, failed.err) == (TaskState.FAILED, 3, "exit 3")
    assert failed.running_at == task.running_at


# -- the swarm


def settings(**changes: Any) -> SwarmSpec:
    return attrs.evolve(SwarmSpec(), **changes)


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        (settings(name="other"), "modification of cluster name is not allowed"),
        (
            settings(ca=CAConfig(node_cert_expiry=3599.0)),
            "minimum certificate expiry time is: 1h0m0s",
        ),
        (
            settings(ca=CAConfig(external_cas=(ExternalCA(protocol="x", url="u"),))),
            'invalid protocol: "x"',
        ),
        (
            settings(heartbeat_period=-1.0),
            "heartbeat time period cannot be a negative duration",
        ),
        (
            settings(raft=RaftSettings(heartbeat_tick=10, election_tick=10)),
            "election tick must be greater than heartbeat tick",
        ),
        (
            settings(ca=CAConfig(force_rotate=1)),
            "a new root comes with the request that asks for it, and does not stay in the settings",
        ),
        (
            settings(ca=CAConfig(signing_ca_cert=b"root", signing_ca_key=b"key")),
            "a new root comes with the request that asks for it, and does not stay in the settings",
        ),
    ],
)
def test_invalid_swarm_settings_are_rejected(spec: SwarmSpec, text: str) -> None:
    harness = ControlHarness()
    refused(harness, UpdateSwarm(harness.store.swarm.version, spec), InvalidArgument, text)


def test_swarm_update_changes_settings_tokens_and_the_unlock_key() -> None:
    harness = ControlHarness()
    swarm = harness.store.swarm
    spec = settings(autolock=True, task_history_retention_limit=2)
    body = UpdateSwarm(
        swarm.version, spec, rotate_worker_token="new token", rotate_unlock_key=b"key"
    )
    changed = harness.ask(body)
    assert changed.spec == spec
    assert changed.root_ca.worker_token == "new token"
    assert changed.root_ca.manager_token == swarm.root_ca.manager_token
    assert changed.unlock_key == b"key"
    refused(harness, body, OutOfSequence, "update out of sequence")
    text = "A valid join token is necessary to join this cluster"
    refused(harness, JoinNode(token="worker token"), InvalidArgument, text)
    unlocked = harness.ask(UpdateSwarm(changed.version, settings(), rotate_manager_token="m"))
    assert unlocked.unlock_key == b""
    assert unlocked.root_ca.manager_token == "m"


# -- authorization


def test_a_worker_may_leave_and_nothing_else() -> None:
    worker = Identity("w", Role.WORKER, "swarm")
    manager = Identity("m", Role.MANAGER, "swarm")
    for body in (RemoveNode("w"), LeaveNode("other"), UpdateSwarm(1, SwarmSpec())):
        with pytest.raises(PermissionDenied) as caught:
            control.check_caller(worker, body)
        assert str(caught.value) == "Permission denied: only a manager may do this"
        control.check_caller(manager, body)
        control.check_caller(None, body)
    control.check_caller(worker, LeaveNode("w"))


def test_unknown_request_type_is_an_internal_error() -> None:
    with pytest.raises(Internal, match="no such request: str"):
        ControlHarness().ask("create everything")
