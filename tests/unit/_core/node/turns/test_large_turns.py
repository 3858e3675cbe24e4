"""Turns and messages are bounded in bytes, whoever writes them."""

from __future__ import annotations

import pytest

from pyswarm._core.node import FromPeer, snapshots
from pyswarm._core.node.turns.turn import TURN_BYTES_MAX
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    Sealed,
    SecretReference,
    SecretSpec,
    TaskState,
    TaskStatus,
    replace,
    service_spec,
)
from pyswarm.model.encoding import assignment_parts
from pyswarm.model.requests import (
    CreateSecret,
    CreateService,
    RollBackService,
    Together,
    UpdateService,
)
from pyswarm.model.rules import limits
from pyswarm.model.session import Assignments, ReportStatus
from pyswarm.model.settings.references import with_container
from support.stepped_cluster import SteppedCluster

MEGABYTE = {"A": "x" * 1_000_000}


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 10**12)  # the tests read the whole log
    cluster = SteppedCluster.formed(1, 1)
    yield cluster
    assert not [one for one in cluster["m1"].events if one.level == "critical"]


def largest_entry(cluster):
    return max(len(entry.data) for entry in cluster["m1"].disk.stored.entries)


def report(cluster, statuses):
    """Let the worker report these statuses in one message."""
    worker = cluster["w1"]
    message = ReportStatus(worker.node.agent.session_id, 1000, tuple(statuses))
    cluster.step("m1", FromPeer(worker.identity, worker.node.config.addr, message))
    return cluster.settle().store


def on_worker(name, **options):
    return service_spec(name, image="web", constraints=["node.role==worker"], **options)


def test_rollbacks_that_are_due_together_take_several_turns(cluster):
    options = {"env": MEGABYTE, "update_failure_action": "rollback", "update_monitor": 300}
    for number in range(10):
        one = cluster.ask("m1", CreateService(on_worker(f"s{number}", **options)))
        spec = with_container(one.spec, image="next")
        cluster.ask("m1", UpdateService(one.id, one.version, spec))
    new = [task for task in cluster.settle().store.tasks() if task.spec.container.image == "next"]
    store = report(cluster, [(task.id, TaskStatus(TaskState.FAILED, err="no")) for task in new])
    assert [one.spec.task.container.image for one in store.services()] == ["web"] * 10
    assert largest_entry(cluster) < 3 * TURN_BYTES_MAX


def test_small_requests_that_write_large_specs_take_several_turns(cluster):
    services = []
    for number in range(6):
        one = cluster.ask("m1", CreateService(on_worker(f"s{number}", env=MEGABYTE, replicas=0)))
        spec = with_container(one.spec, image="next")
        services.append(cluster.ask("m1", UpdateService(one.id, one.version, spec)))
    cluster["m1"].is_disk_held = True
    tokens = [cluster.send("m1", RollBackService(s.id, s.version)) for s in services]
    cluster["m1"].is_disk_held = False
    results, errors = zip(*(cluster.answer("m1", token) for token in tokens), strict=True)
    assert errors == (None,) * 6
    turns = {service.version for service in results}
    assert len(turns) > 2, "the five requests that waited together must not share one turn"


def test_a_small_request_that_would_write_more_than_an_entry_is_refused(cluster):
    steps = []
    for number in range(5):
        one = cluster.ask("m1", CreateService(on_worker(f"s{number}", env=MEGABYTE, replicas=0)))
        one = cluster.ask(
            "m1", UpdateService(one.id, one.version, with_container(one.spec, tty=True))
        )
        steps.append(RollBackService(one.id, one.version))
    before = list(cluster["m1"].store.services())
    with pytest.raises(InvalidArgument, match="bytes in one request"):
        cluster.ask("m1", Together(steps))
    assert list(cluster["m1"].store.services()) == before


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
def test_tasks_that_each_copy_a_large_setting_take_several_turns(cluster, mode):
    options = {"log_driver": "json-file", "log_options": {"tag": "x" * 60_000}, "mode": mode}
    options |= {"max_concurrent": 200} if mode == "replicated-job" else {}
    spec = service_spec("web", image="web", replicas=200, constraints=["node.id==none"], **options)
    cluster.ask("m1", CreateService(spec))
    assert cluster.settle().store.count("task") == 200
    assert largest_entry(cluster) < 2 * TURN_BYTES_MAX


def test_long_and_invalid_errors_of_tasks_are_truncated_and_all_recorded(cluster):
    cluster.ask("m1", CreateService(on_worker("web", replicas=150, restart_condition="none")))
    failed = TaskStatus(TaskState.FAILED, err=f"first \udcff {'x' * 100_000} last")
    store = report(cluster, [(task.id, failed) for task in cluster.settle().store.tasks()])
    (err,) = {task.err for task in store.tasks()}
    assert len(err) <= limits.STATUS_CHARACTERS_MAX
    assert err.startswith("first \\udcff x") and err.endswith("x last")
    assert largest_entry(cluster) < 2 * TURN_BYTES_MAX


def test_a_service_that_was_stored_above_the_limits_runs_and_can_shrink(cluster, monkeypatch):
    one = cluster.ask("m1", CreateService(on_worker("web", env=MEGABYTE, replicas=4)))
    monkeypatch.setattr(limits, "SPEC_BYTES", limits.Limit("bytes in a spec", 1000))
    monkeypatch.setattr(limits, "REPLICAS", limits.Limit("replicas", 2))
    cluster["m1"].node.manager.replica.step_down()
    assert sum(task.takes_traffic for task in cluster.settle().store.tasks()) == 4

    def scale(replicas):
        spec = replace(one.spec, mode=replace(one.spec.mode, replicas=replicas))
        return cluster.ask("m1", UpdateService(one.id, one.version, spec))

    with pytest.raises(InvalidArgument, match="too many replicas"):
        scale(5)
    assert scale(3).spec.mode.replicas == 3


@pytest.mark.parametrize("lost", [None, 2, 4])
def test_assignments_arrive_in_parts_one_at_a_time(cluster, monkeypatch, lost):
    monkeypatch.setattr(assignment_parts, "PART_BYTES_MAX", 25_000)
    payload = Sealed(1, b"", bytes(10_000), 10_000, b"")
    secrets = [cluster.ask("m1", CreateSecret(SecretSpec(f"s{n}"), payload)) for n in range(9)]
    files = [SecretReference(one.id, one.spec.name, one.spec.name) for one in secrets]
    cluster.ask("m1", CreateService(with_container(on_worker("web", replicas=3), secrets=files)))
    tasks = list(cluster.settle().store.tasks())
    assert [task.state for task in tasks] == [TaskState.RUNNING] * 3

    seen = []
    deliver = cluster._deliver

    def watching(packet):
        if packet.to == "w1" and isinstance(packet.message, Assignments):
            seen.append(packet.message)
            assert not [one for one in cluster.wire if isinstance(one.message, Assignments)]
            if len(seen) == lost:
                return
        deliver(packet)

    monkeypatch.setattr(cluster, "_deliver", watching)
    # As after a restart, the worker offers no payloads that could be left out.
    monkeypatch.setattr(cluster["w1"].node.agent._session, "_payload_ids", tuple)
    cluster["m1"].node.manager.replica.step_down()  # the next session brings the full set
    cluster.wait(20)
    assert [part.more for part in seen[-5:]] == [True, True, True, True, False]
    assert max(len(part.dependencies) for part in seen) == 2
    assert len(cluster["w1"].node.agent.payloads()) == 9
    assert list(cluster.settle().store.tasks()) == tasks
