"""Turns and messages are bounded in bytes, whoever writes them."""

from __future__ import annotations

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    Sealed,
    SecretReference,
    SecretSpec,
    TaskState,
    TaskStatus,
    assignment_parts,
    limits,
    replace,
    service_spec,
)
from pyswarm.model.references import with_container
from pyswarm.model.requests import CreateSecret, CreateService, Together, UpdateService
from pyswarm.model.session import Assignments, ReportStatus
from pyswarm.node import FromPeer, snapshots
from pyswarm.node.turn import TURN_BYTES_MAX
from unit.node.stepped_cluster import Bench

MEGABYTE = {"A": "x" * 1_000_000}


@pytest.fixture
def bench(monkeypatch):
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 10**12)  # the tests read the whole log
    bench = Bench.formed(1, 1)
    yield bench
    assert not [one for one in bench["m1"].events if one.level == "critical"]


def largest_entry(bench):
    return max(len(entry.data) for entry in bench["m1"].disk.stored.entries)


def report(bench, statuses):
    """Let the worker report these statuses in one message."""
    worker = bench["w1"]
    message = ReportStatus(worker.node.agent.session_id, 1000, tuple(statuses))
    bench.step("m1", FromPeer(worker.identity, worker.node.config.addr, message))
    return bench.settle().store


def on_worker(name, **options):
    return service_spec(name, image="web", constraints=["node.role==worker"], **options)


def test_rollbacks_that_are_due_together_take_several_turns(bench):
    options = {"env": MEGABYTE, "update_failure_action": "rollback", "update_monitor": 300}
    for number in range(10):
        one = bench.ask("m1", CreateService(on_worker(f"s{number}", **options)))
        spec = with_container(one.spec, image="next")
        bench.ask("m1", UpdateService(one.id, one.version, spec))
    new = [task for task in bench.settle().store.tasks() if task.spec.container.image == "next"]
    store = report(bench, [(task.id, TaskStatus(TaskState.FAILED, err="no")) for task in new])
    assert [one.spec.task.container.image for one in store.services()] == ["web"] * 10
    assert largest_entry(bench) < 3 * TURN_BYTES_MAX


def test_small_requests_that_write_large_specs_take_several_turns(bench):
    services = []
    for number in range(6):
        one = bench.ask("m1", CreateService(on_worker(f"s{number}", env=MEGABYTE, replicas=0)))
        spec = with_container(one.spec, image="next")
        services.append(bench.ask("m1", UpdateService(one.id, one.version, spec)))
    bench["m1"].is_disk_held = True
    tokens = [bench.send("m1", UpdateService(s.id, s.version, rollback=True)) for s in services]
    bench["m1"].is_disk_held = False
    assert [bench.answer("m1", token)[1] for token in tokens] == [None] * 6


def test_a_small_request_that_would_write_more_than_an_entry_is_refused(bench):
    steps = []
    for number in range(5):
        one = bench.ask("m1", CreateService(on_worker(f"s{number}", env=MEGABYTE, replicas=0)))
        one = bench.ask(
            "m1", UpdateService(one.id, one.version, with_container(one.spec, tty=True))
        )
        steps.append(UpdateService(one.id, one.version, rollback=True))
    before = list(bench["m1"].store.services())
    with pytest.raises(InvalidArgument, match="bytes in one request"):
        bench.ask("m1", Together(steps))
    assert list(bench["m1"].store.services()) == before


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
def test_tasks_that_each_copy_a_large_setting_take_several_turns(bench, mode):
    options = {"log_driver": "json-file", "log_options": {"tag": "x" * 60_000}, "mode": mode}
    options |= {"max_concurrent": 200} if mode == "replicated-job" else {}
    spec = service_spec("web", image="web", replicas=200, constraints=["node.id==none"], **options)
    bench.ask("m1", CreateService(spec))
    assert bench.settle().store.count("task") == 200
    assert largest_entry(bench) < 2 * TURN_BYTES_MAX


def test_long_and_invalid_errors_of_tasks_are_truncated_and_all_recorded(bench):
    bench.ask("m1", CreateService(on_worker("web", replicas=150, restart_condition="none")))
    failed = TaskStatus(TaskState.FAILED, err=f"first \udcff {'x' * 100_000} last")
    store = report(bench, [(task.id, failed) for task in bench.settle().store.tasks()])
    (err,) = {task.err for task in store.tasks()}
    assert len(err) <= limits.STATUS_CHARACTERS_MAX
    assert err.startswith("first \\udcff x") and err.endswith("x last")
    assert largest_entry(bench) < 2 * TURN_BYTES_MAX


def test_a_service_that_was_stored_above_the_limits_runs_and_can_shrink(bench, monkeypatch):
    one = bench.ask("m1", CreateService(on_worker("web", env=MEGABYTE, replicas=4)))
    monkeypatch.setattr(limits, "SPEC_BYTES", limits.Limit("bytes in a spec", 1000))
    monkeypatch.setattr(limits, "REPLICAS", limits.Limit("replicas", 2))
    bench["m1"].node.manager.replica.step_down()
    assert sum(task.takes_traffic for task in bench.settle().store.tasks()) == 4

    def scale(replicas):
        spec = replace(one.spec, mode=replace(one.spec.mode, replicas=replicas))
        return bench.ask("m1", UpdateService(one.id, one.version, spec))

    with pytest.raises(InvalidArgument, match="too many replicas"):
        scale(5)
    assert scale(3).spec.mode.replicas == 3


@pytest.mark.parametrize("lost", [None, 2, 4])
def test_assignments_arrive_in_parts_one_at_a_time(bench, monkeypatch, lost):
    monkeypatch.setattr(assignment_parts, "PART_BYTES_MAX", 25_000)
    payload = Sealed(1, b"", bytes(10_000), 10_000, b"")
    secrets = [bench.ask("m1", CreateSecret(SecretSpec(f"s{n}"), payload)) for n in range(9)]
    files = [SecretReference(one.id, one.spec.name, one.spec.name) for one in secrets]
    bench.ask("m1", CreateService(with_container(on_worker("web", replicas=3), secrets=files)))
    tasks = list(bench.settle().store.tasks())
    assert [task.state for task in tasks] == [TaskState.RUNNING] * 3

    seen = []
    deliver = bench._deliver

    def watching(letter):
        if letter.to == "w1" and isinstance(letter.message, Assignments):
            seen.append(letter.message)
            assert not [one for one in bench.wire if isinstance(one.message, Assignments)]
            if len(seen) == lost:
                return
        deliver(letter)

    monkeypatch.setattr(bench, "_deliver", watching)
    bench["m1"].node.manager.replica.step_down()  # the next session brings the full set
    bench.wait(20)
    assert [part.more for part in seen[-5:]] == [True, True, True, True, False]
    assert max(len(part.dependencies) for part in seen) == 2
    assert len(bench["w1"].node.agent.payloads()) == 9
    assert list(bench.settle().store.tasks()) == tasks
