"""Rolling updates and rollbacks, second by second. ``test_recorded.py`` compares with Docker."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._core.orchestrator.conditions import is_paused_for_approval
from pyswarm._core.orchestrator.rollout import progress
from pyswarm._core.store import Transaction
from pyswarm.errors import OutOfSequence
from pyswarm.model.objects import Config
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE
from pyswarm.model.settings.label_settings import PAUSE_AFTER
from pyswarm.model.settings.policies import GANG
from pyswarm.model.specs import (
    ConfigReference,
    ConfigSpec,
    ContainerSpec,
    Placement,
    PortConfig,
    RestartPolicy,
    UpdateConfig,
)
from pyswarm.model.states import (
    Availability,
    FailureAction,
    RestartCondition,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from support.reconciler_harness import (
    WHY,
    EndpointSpec,
    Global,
    Program,
    ReconcilerHarness,
    make_spec,
)

CRASHING = Program(ends_after=0.2, exit_code=7)


def begin(
    replicas: int = 4, update: UpdateConfig | None = None, **fields: object
) -> ReconcilerHarness:
    world = ReconcilerHarness(3)
    world.create(make_spec(replicas=replicas, update=update, **fields))
    world.run(2)
    world.log.clear()
    world.now = 1000.0 + round(world.now - 1000.0, 6)
    return world


WEB = "service-web"


def images(world: ReconcilerHarness) -> list[str]:
    return sorted(task.spec.container.image for task in world.live(WEB))  # type: ignore[union-attr]


def state(world: ReconcilerHarness) -> UpdateState | None:
    status = world.status(WEB)
    return status.state if status else None


def taken(world: ReconcilerHarness, start: float) -> dict[int, float]:
    """When the new task of each slot was made, in seconds since ``start``."""
    return {
        task.slot: round(task.created_at - start, 3)
        for task in world.tasks(WEB)
        if task.created_at >= start
    }


def test_tasks_are_updated_one_at_a_time_by_default() -> None:
    world = begin(4, UpdateConfig(monitor=1.0))
    start = world.now
    world.change(WEB, image="app:2")
    assert state(world) is UpdateState.UPDATING
    assert world.status(WEB).message == "update in progress"  # type: ignore[union-attr]
    assert world.status(WEB).slots_total == 4  # type: ignore[union-attr]
    world.run(20)
    # the old one needs 1 s to stop, the new one 0.1 s to start
    assert taken(world, start) == {1: 0.0, 2: 1.1, 3: 2.2, 4: 3.3}
    status = world.status(WEB)
    assert status is not None and status.state is UpdateState.COMPLETED
    assert status.message == "update completed" and status.slots_done == 4
    assert status.completed_at - start == pytest.approx(4.4 + 1.0), "one monitor period at the end"
    assert images(world) == ["app:2"] * 4


def test_each_of_two_parallel_updates_waits_for_the_delay_after_its_task() -> None:
    world = begin(5, UpdateConfig(parallelism=2, delay=3.0, monitor=1.0))
    start = world.now
    world.change(WEB, image="app:2")
    world.run(60)
    # A step takes 1 s to stop the old task, 0.1 s to start the new one, and the delay of 3 s.
    assert taken(world, start) == {1: 0.0, 2: 0.0, 3: 4.1, 4: 4.1, 5: 8.2}
    status = world.status(WEB)
    assert status is not None
    assert status.completed_at - start == pytest.approx(8.2 + 1.1 + 3.0 + 3.0 + 1.0)


def test_parallelism_zero_is_all_at_once() -> None:
    world = begin(6, UpdateConfig(parallelism=0, monitor=1.0))
    start = world.now
    world.change(WEB, image="app:2")
    assert set(taken(world, start).values()) == {0.0}
    world.run(5)
    assert state(world) is UpdateState.COMPLETED


def test_start_first_never_has_fewer_running() -> None:
    world = begin(2, UpdateConfig(order=UpdateOrder.START_FIRST, monitor=1.0))
    world.change(WEB, image="app:2")
    for _ in range(40):
        world.run(0.1)
        running = [t for t in world.tasks(WEB) if t.state is TaskState.RUNNING]
        assert len(running) >= 2
    assert images(world) == ["app:2", "app:2"]


def test_failure_pauses_by_default() -> None:
    world = begin(3, UpdateConfig(monitor=3.0), restart=RestartPolicy(delay=1.0))
    world.programs["app:2"] = CRASHING
    world.change(WEB, image="app:2")
    world.run(30)
    status = world.status(WEB)
    assert status is not None and status.state is UpdateState.PAUSED
    first = status.failed[0]
    assert status.message == f"update paused due to failure or early termination of task {first}"
    assert status.completed_at == 0.0
    # As recorded (fail-pause): it ran before it failed, so the second slot was taken already.
    assert images(world).count("app:1") == 1, "a paused update stays as it is"
    world.programs["app:3"] = Program()
    world.change(WEB, image="app:3")
    world.run(60)
    assert state(world) is UpdateState.COMPLETED and images(world) == ["app:3"] * 3


def test_rejected_counts_as_failure() -> None:
    world = begin(2, UpdateConfig())
    world.programs["app:2"] = Program(rejected=True)
    world.change(WEB, image="app:2")
    world.run(5)
    assert state(world) is UpdateState.PAUSED


@pytest.mark.parametrize(
    ("after", "counts"), [(0.5, True), (2.9, True), (3.1, False), (20.0, False)]
)
def test_failure_counts_only_within_the_monitor_period(after: float, counts: bool) -> None:
    world = begin(1, UpdateConfig(monitor=3.0), restart=RestartPolicy(delay=1.0))
    world.programs["app:2"] = Program(ends_after=after, exit_code=1)
    world.change(WEB, image="app:2")
    world.run(10)
    assert (state(world) is UpdateState.PAUSED) is counts


def test_default_monitor_period_is_30_s_for_updates_and_5_s_for_rollbacks() -> None:
    world = begin(1)
    start = world.now
    world.change(WEB, image="app:2")
    world.run(60)
    assert world.status(WEB).completed_at - start == pytest.approx(1.1 + 30.0)  # type: ignore[union-attr]
    start = world.now
    world.rollback(WEB)
    world.run(60)
    assert state(world) is UpdateState.ROLLBACK_COMPLETED
    assert world.status(WEB).completed_at - start == pytest.approx(1.1 + 5.0)  # type: ignore[union-attr]


@pytest.mark.parametrize(
    ("replicas", "ratio", "failures"), [(5, 0.2, 2), (4, 0.3, 2), (3, 0.0, 1), (4, 0.5, 3)]
)
def test_failure_ratio_is_strictly_exceeded(replicas: int, ratio: float, failures: int) -> None:
    update = UpdateConfig(monitor=3.0, max_failure_ratio=ratio)
    policy = RestartPolicy(condition=RestartCondition.NONE)
    world = begin(replicas, update, restart=policy)
    world.programs["app:2"] = CRASHING
    world.change(WEB, image="app:2")
    world.run(60)
    status = world.status(WEB)
    assert status is not None and status.state is UpdateState.PAUSED
    assert len(status.failed) == failures


@pytest.mark.long
def test_continue_completes_although_all_fail() -> None:
    update = UpdateConfig(monitor=1.0, failure_action=FailureAction.CONTINUE)
    world = begin(3, update, restart=RestartPolicy(delay=1.0))
    world.programs["app:2"] = CRASHING
    world.change(WEB, image="app:2")
    world.run(30)
    assert state(world) is UpdateState.COMPLETED


def test_failed_update_is_rolled_back_automatically() -> None:
    update = UpdateConfig(monitor=2.0, failure_action=FailureAction.ROLLBACK)
    world = begin(3, update, rollback=UpdateConfig(monitor=1.0), restart=RestartPolicy(delay=1.0))
    before = world.service(WEB)
    world.programs["app:2"] = CRASHING
    world.change(WEB, image="app:2")
    refused = world.service(WEB).version
    started = world.status(WEB).started_at  # type: ignore[union-attr]
    world.run(1.4)
    status = world.status(WEB)
    assert status is not None and status.state is UpdateState.ROLLBACK_STARTED
    assert status.message.startswith("update rolled back due to failure or early termination")
    assert status.started_at == started, "as recorded"
    after = world.service(WEB)
    assert after.spec == before.spec and after.spec_version == before.spec_version
    assert after.previous_spec is None
    assert after.spec_written > refused  # an update based on the rolled-back spec conflicts
    world.run(30)
    assert state(world) is UpdateState.ROLLBACK_COMPLETED
    assert world.status(WEB).message == "rollback completed"  # type: ignore[union-attr]
    assert images(world) == ["app:1"] * 3


def test_rollback_that_fails_is_paused() -> None:
    world = begin(2, UpdateConfig(monitor=1.0), rollback=UpdateConfig(monitor=1.0))
    world.change(WEB, image="app:2")
    world.run(20)
    world.programs["app:1"] = CRASHING
    world.rollback(WEB)
    assert world.status(WEB).message == "manually requested rollback"  # type: ignore[union-attr]
    world.run(20)
    status = world.status(WEB)
    assert status is not None and status.state is UpdateState.ROLLBACK_PAUSED
    assert status.message.startswith("update paused due to failure"), "as recorded"


def test_an_update_interrupts_a_rollback() -> None:
    fails = UpdateConfig(monitor=2.0, failure_action=FailureAction.ROLLBACK)
    slow = UpdateConfig(monitor=1.0, delay=1.0)
    world = begin(4, fails, rollback=slow, restart=RestartPolicy(delay=1.0))
    world.programs["app:2"] = CRASHING
    world.change(WEB, image="app:2")
    while state(world) is not UpdateState.ROLLBACK_STARTED:
        world.run(0.2)
    world.change(WEB, image="app:3", update=UpdateConfig(monitor=1.0))
    assert state(world) is UpdateState.UPDATING
    assert world.service(WEB).previous_spec.task.container.image == "app:1"  # type: ignore[union-attr]
    world.run(40)
    assert state(world) is UpdateState.COMPLETED
    assert images(world) == ["app:3"] * 4


def test_second_rollback_goes_forward_again() -> None:
    world = begin(2, UpdateConfig(monitor=0.5), rollback=UpdateConfig(monitor=0.5))
    world.change(WEB, image="app:2", replicas=3)
    world.run(20)
    assert images(world) == ["app:2"] * 3
    world.rollback(WEB)
    world.run(20)
    assert images(world) == ["app:1"] * 2
    world.rollback(WEB)
    world.run(20)
    assert images(world) == ["app:2"] * 3


@pytest.mark.parametrize(
    ("change", "replaced"),
    [
        ({"labels": {"a": "b"}}, 0),
        ({"replicas": 2}, 0),
        ({"update": UpdateConfig(delay=1.0)}, 0),
        ({"rollback": UpdateConfig(delay=1.0)}, 0),
        ({"placement": Placement(constraints=("node.id!=n9",))}, 0),
        ({"placement": Placement(constraints=("node.id!=n1",))}, 1),
        ({"image": "app:2"}, 2),
        ({"force": True}, 2),
        ({"restart": RestartPolicy(delay=9.0)}, 2),
        ({"endpoint": EndpointSpec(ports=(PortConfig(80, 8080),))}, 2),
    ],
)
def test_only_relevant_spec_changes_replace_tasks(change: dict[str, object], replaced: int) -> None:
    world = begin(2, UpdateConfig(monitor=1.0))
    world.change(WEB, **change)
    world.run(20)
    made = [task for task in world.tasks(WEB) if task.created_at >= 1002.0]
    assert len(made) == replaced
    assert (state(world) is UpdateState.COMPLETED) is bool(replaced)


def test_an_update_interrupts_an_update() -> None:
    world = begin(4, UpdateConfig(monitor=1.0))
    world.change(WEB, image="app:2")
    world.run(1.5)
    world.change(WEB, image="app:3")
    assert world.status(WEB).slots_total == 4  # type: ignore[union-attr]
    world.run(30)
    assert images(world) == ["app:3"] * 4 and state(world) is UpdateState.COMPLETED


def test_update_that_cannot_be_placed_blocks_until_the_next() -> None:
    world = begin(2, UpdateConfig(monitor=1.0))
    world.change(WEB, image="app:2", placement=Placement(constraints=("node.labels.never==x",)))
    world.run(600)
    assert state(world) is UpdateState.UPDATING
    assert images(world) == ["app:1"], "one slot is taken and waits, the other is untouched"
    world.change(WEB, image="app:3", placement=Placement())
    world.run(30)
    assert images(world) == ["app:3"] * 2


def test_update_completes_despite_a_drain() -> None:
    world = begin(6, UpdateConfig(monitor=1.0, delay=1.0))
    world.change(WEB, image="app:2")
    world.run(3)
    world.node("n1", availability=Availability.DRAIN)
    world.run(60)
    assert state(world) is UpdateState.COMPLETED
    assert images(world) == ["app:2"] * 6
    assert "n1" not in {task.node_id for task in world.live(WEB)}


@pytest.mark.long
@pytest.mark.parametrize("at", [0.5, 1.5, 4.0, 7.5, 11.0])
def test_a_new_leader_continues_where_the_old_one_stood(at: float) -> None:
    def story(rebuilt: bool) -> list[str]:
        world = begin(4, UpdateConfig(delay=2.0, monitor=3.0, max_failure_ratio=0.5))
        world.programs["app:2"] = Program(ends_after=2.5, exit_code=1)
        world.change(WEB, image="app:2")
        world.run(at)
        if rebuilt:
            world.rebuild()
        world.run(40)
        return world.log

    assert story(True) == story(False)


def test_update_lasting_hours_completes_in_virtual_time() -> None:
    world = begin(4, UpdateConfig(delay=3600.0, monitor=10.0))
    world.twins = False
    world.change(WEB, image="app:2")
    world.run(4 * 3600 + 100)
    assert state(world) is UpdateState.UPDATING
    world.run(3601)
    assert state(world) is UpdateState.COMPLETED


def test_failed_start_first_leaves_the_old_ones_running() -> None:
    update = UpdateConfig(order=UpdateOrder.START_FIRST, monitor=2.0)
    world = begin(2, update, restart=RestartPolicy(delay=0.5))
    world.programs["app:2"] = Program(rejected=True)
    world.change(WEB, image="app:2")
    world.run(5.0)
    assert state(world) is UpdateState.PAUSED
    assert images(world).count("app:1") == 2
    world.rollback(WEB)
    world.run(20)
    assert images(world) == ["app:1"] * 2 and state(world) is UpdateState.ROLLBACK_COMPLETED


def test_scaling_during_an_update_converges_on_the_new_spec() -> None:
    world = begin(4, UpdateConfig(monitor=1.0))
    world.change(WEB, image="app:2")
    world.run(1.5)
    world.change(WEB, replicas=6)
    world.run(1.5)
    world.change(WEB, replicas=2)
    world.run(30)
    assert images(world) == ["app:2"] * 2


def test_finished_tasks_are_updated_too() -> None:
    policy = RestartPolicy(condition=RestartCondition.NONE)
    world = begin(1, UpdateConfig(monitor=1.0), restart=policy)
    world.report(world.tasks(WEB)[0], TaskState.COMPLETE)
    world.change(WEB, image="app:2")
    world.run(20)
    assert images(world) == ["app:2"]


def test_progress_can_be_read_at_any_time() -> None:
    world = begin(4, UpdateConfig(monitor=1.0))
    assert progress(world.service(WEB), world.store) == (0, 0)
    world.change(WEB, image="app:2")
    steps = []
    for _ in range(30):
        world.run(0.2)
        step = progress(world.service(WEB), world.store)
        if step not in steps:
            steps.append(step)
    assert steps == [(0, 4), (1, 4), (2, 4), (3, 4), (4, 4)]


def test_global_service_rolls_over_its_nodes() -> None:
    world = ReconcilerHarness(4)
    service_id = world.create(
        make_spec(mode=Global(), update=UpdateConfig(parallelism=2, monitor=1))
    )
    world.run(2)
    start = world.now
    world.change(service_id, image="app:2")
    world.run(20)
    made = {t.node_id: round(t.created_at - start, 3) for t in world.live(service_id)}
    assert made == {"n1": 0.0, "n2": 0.0, "n3": 1.1, "n4": 1.1}
    assert state(world) is UpdateState.COMPLETED


def test_slot_whose_last_task_was_removed_gets_the_new_spec() -> None:
    """The running leader decides like a new one, which the harness checks at every turn."""
    world = ReconcilerHarness(1)
    world.programs["app:1"] = world.programs["app:2"] = Program(ends_after=0.5)
    world.create(make_spec(replicas=1, restart=RestartPolicy(RestartCondition.NONE)))
    world.run(3)
    world.change(WEB, image="app:2")
    world.run(20)
    world.change(WEB, labels={"seen": "yes"})  # the status of the update before is forgotten
    world.run(1)
    _, last = world.tasks(WEB)
    assert world.status(WEB) is None
    world.turn(lambda tx: tx.delete("task", last.id, WHY))
    world.run(20)
    made = [(one.spec.container.image, str(one.state)) for one in world.tasks(WEB)]
    assert made == [("app:1", "complete"), ("app:2", "complete")]


def set_credentials(world: ReconcilerHarness, text: str) -> None:
    spec = world.service(WEB).spec
    container = attrs.evolve(spec.task.container, registry_auth=text)  # type: ignore[arg-type]
    task = attrs.evolve(spec.task, container=container)
    world.update(WEB, attrs.evolve(spec, task=task))


def test_registry_credentials_alone_replace_nothing_that_has_its_image() -> None:
    world = begin(2, UpdateConfig(monitor=1.0))
    set_credentials(world, "secret")
    world.run(10)
    assert len(world.tasks(WEB)) == 2 and world.status(WEB) is None


@pytest.mark.parametrize(
    "restart", [RestartPolicy(RestartCondition.NONE), RestartPolicy(delay=0.1, max_attempts=1)]
)
def test_new_registry_credentials_restart_tasks_whose_pull_was_denied(
    restart: RestartPolicy,
) -> None:
    world = ReconcilerHarness(3)
    world.programs["app:1"] = Program(rejected=True)
    world.create(make_spec(replicas=2, restart=restart))
    world.run(10)
    assert not world.live(WEB)
    world.programs["app:1"] = Program()
    set_credentials(world, "secret")
    world.run(10)
    assert [one.spec.container.registry_auth for one in world.live(WEB)] == ["secret"] * 2


def test_a_task_that_an_update_keeps_waits_for_the_one_that_ran_meanwhile() -> None:
    """The one-minute wait starts when the update keeps the task, not when the task was created."""
    start_first = UpdateConfig(monitor=1.0, order=UpdateOrder.START_FIRST)
    world = begin(1, start_first, restart=RestartPolicy(delay=1000.0))
    world.programs["app:2"] = Program(stop=30.0)
    world.report(world.live(WEB)[0], TaskState.FAILED)
    world.run(100)
    world.change(WEB, image="app:2")
    world.run(0.25)
    assert [str(task.state) for task in world.tasks(WEB)] == ["failed", "ready", "ready"]
    world.rollback(WEB)
    world.run(10)
    assert [str(task.state) for task in world.tasks(WEB)] == ["failed", "ready", "ready"]
    world.run(21)
    assert [str(task.state) for task in world.tasks(WEB)] == ["failed", "running", "shutdown"]


def test_a_task_that_an_update_keeps_does_not_stay_on_a_drained_node() -> None:
    start_first = UpdateConfig(monitor=1.0, order=UpdateOrder.START_FIRST)
    policy = RestartPolicy(delay=1000.0)
    world = begin(1, start_first, rollback=start_first, restart=policy)
    world.report(world.live(WEB)[0], TaskState.FAILED)
    world.run(5)
    waits = world.tasks(WEB)[-1]
    world.change(WEB, image="app:2")
    world.node(waits.node_id, availability=Availability.DRAIN)
    world.rollback(WEB)
    world.run(20)
    assert images(world) == ["app:1"]
    assert world.live(WEB)[0].node_id != waits.node_id


def test_a_drain_that_is_called_off_lets_no_second_slot_begin() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:2"] = Program(prepare=20.0)
    spec = make_spec(replicas=3, update=UpdateConfig(monitor=1.0))
    world.create(attrs.evolve(spec, labels={GANG: "true", MAX_UNAVAILABLE: "2"}))
    world.run(2)
    world.change(WEB, image="app:2")
    for availability in (Availability.DRAIN, Availability.ACTIVE):
        world.run(2)
        world.node("n1", availability=availability)
    world.run(5)
    new = [task for task in world.tasks(WEB) if task.spec.container.image == "app:2"]
    assert [task.state for task in new] == [TaskState.ASSIGNED, TaskState.SHUTDOWN]


def test_update_of_a_removed_service_ends() -> None:
    world = begin(3, UpdateConfig(monitor=1.0))
    world.change(WEB, image="app:2")
    world.run(1.5)
    world.remove(WEB)
    world.run(30)
    assert world.tasks() == []


@pytest.mark.parametrize("order", UpdateOrder)
def test_two_updates_at_one_moment(order: UpdateOrder) -> None:
    world = begin(3, UpdateConfig(parallelism=0, order=order, monitor=1.0))
    world.change(WEB, image="app:2")
    world.change(WEB, labels={"a": "b"})
    world.change(WEB, image="app:2", labels={"a": "c"})
    world.run(20)
    assert images(world) == ["app:2"] * 3
    # stop-first, the slots have new tasks only, so the later updates find nothing to do
    stop_first = order is UpdateOrder.STOP_FIRST
    assert state(world) is (None if stop_first else UpdateState.COMPLETED)
    assert len(world.tasks(WEB)) == 6


def test_automatic_rollback_pauses_if_the_old_config_is_gone() -> None:
    """Its tasks could not start, so the ones that still run are left alone."""
    rollback = UpdateConfig(monitor=1.0, failure_action=FailureAction.ROLLBACK)
    world = ReconcilerHarness()
    world.programs["crash"] = CRASHING
    config = Config(id="site", spec=ConfigSpec(name="site"))
    world.turn(lambda tx: tx.create(config, WHY))
    container = ContainerSpec("app:1", configs=(ConfigReference("site", "site", "/site"),))
    spec = make_spec(replicas=3, update=rollback)
    world.create(attrs.evolve(spec, task=attrs.evolve(spec.task, container=container)))
    world.run(5)
    world.change(WEB, image="crash")
    world.turn(lambda tx: tx.delete("config", "site", WHY))
    world.run(20)
    status = world.status(WEB)
    assert status is not None and status.state is UpdateState.PAUSED
    assert status.message.endswith(", and not rolled back: config not found: site")
    left = [task for task in world.live(WEB) if task.spec.container == container]
    assert len(left) >= 1


# -- updates that pause for a person


def on_trial(replicas: int = 5, after: int = 1, **update: object) -> ReconcilerHarness:
    """An update to app:2 that has paused after its first slots."""
    world = begin(replicas, UpdateConfig(monitor=2.0, **update), labels={PAUSE_AFTER: str(after)})
    world.change(WEB, image="app:2")
    world.run(10)
    return world


@pytest.mark.parametrize(("after", "parallelism"), [(1, 1), (2, 1), (2, 0), (3, 2)])
def test_an_update_pauses_until_it_is_resumed(after: int, parallelism: int) -> None:
    world = on_trial(after=after, parallelism=parallelism)
    status = world.status(WEB)
    assert status is not None and is_paused_for_approval(status)
    words = f"update paused after {after} of 5 slots, to be resumed or rolled back"
    assert (status.message, status.slots_done) == (words, after)
    world.rebuild()
    world.run(3600)
    assert images(world) == ["app:1"] * (5 - after) + ["app:2"] * after
    world.resume(WEB)
    world.run(20)
    assert state(world) is UpdateState.COMPLETED
    assert images(world) == ["app:2"] * 5


def test_tasks_created_during_an_approval_pause_use_the_previous_spec() -> None:
    world = on_trial(replicas=3)
    (new,) = [task for task in world.live(WEB) if task.spec_version != 2]
    for task in world.live(WEB):
        world.report(task, TaskState.FAILED)
    world.run(10)
    assert images(world) == ["app:1", "app:1", "app:2"]
    assert [t.slot for t in world.live(WEB) if t.spec_version == new.spec_version] == [new.slot]
    world.rollback(WEB)
    world.run(20)
    assert state(world) is UpdateState.ROLLBACK_COMPLETED
    assert images(world) == ["app:1"] * 3


def test_failures_in_the_first_slots_pause_or_roll_back_as_ever() -> None:
    world = begin(3, UpdateConfig(monitor=2.0), labels={PAUSE_AFTER: "2"})
    world.programs["app:2"] = CRASHING
    world.change(WEB, image="app:2")
    world.run(10)
    status = world.status(WEB)
    assert status is not None and status.state is UpdateState.PAUSED
    assert "early termination" in status.message and not is_paused_for_approval(status)
    world.programs["app:2"] = Program()
    world.resume(WEB)  # whoever resumes it knows of the failure
    world.run(30)
    status = world.status(WEB)
    assert status is not None and is_paused_for_approval(status)
    assert images(world) == ["app:1", "app:2", "app:2"]


def test_an_update_of_fewer_slots_does_not_pause() -> None:
    world = on_trial(replicas=2, after=2)
    assert state(world) is UpdateState.COMPLETED


def test_programmatic_scaling_does_not_disturb_an_update() -> None:
    world = begin(4, UpdateConfig(monitor=2.0))
    world.change(WEB, image="app:2")
    world.run(1.5)
    before = world.service(WEB)
    world.scale_for_a_reason(WEB, 6)
    after = world.service(WEB)
    assert after.update_status == before.update_status
    assert after.previous_spec_version == before.previous_spec_version
    world.run(20)
    assert state(world) is UpdateState.COMPLETED
    assert images(world) == ["app:2"] * 6
    world.rollback(WEB)
    world.run(20)
    assert images(world) == ["app:1"] * 6
    with pytest.raises(OutOfSequence):
        world.scale_for_a_reason(WEB, 2, seen=before)


def test_a_rollback_that_keeps_an_older_task_stops_the_newer_one() -> None:
    """When the rollback reaches slot 2, its first task is still starting and its second runs."""
    world = ReconcilerHarness(1)
    world.programs = {"slow": Program(prepare=20.0), "quick": Program(prepare=1.0)}
    one_by_one = UpdateConfig(order=UpdateOrder.START_FIRST)
    at_once = attrs.evolve(one_by_one, parallelism=0)
    web = world.create(make_spec(image="slow", replicas=2, update=at_once, rollback=one_by_one))
    world.run(0.5)
    world.change(web, image="quick")
    world.run(0.5)
    world.rollback(web)
    world.run(2.0)
    world.report(world.tasks(web)[0], TaskState.RUNNING)
    world.run(60)
    wanted = [one for one in world.tasks(web) if one.desired_state <= TaskState.RUNNING]
    assert [(one.slot, one.spec.container.image) for one in wanted] == [(1, "slow"), (2, "slow")]


def update_processes(
    update: UpdateConfig | None, **behaviour: object
) -> tuple[ReconcilerHarness, float]:
    world = begin(6, update)
    world.programs["app:1"] = Program(stop=0.01)
    world.programs["app:2"] = Program(0.01, 0.01, **{"is_process": True, **behaviour})
    start = world.now
    world.change(WEB, image="app:2")
    world.run(4)
    return world, start


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("parallelism", [1, 2])
def test_processes_that_crash_early_cost_only_the_first_slots(order, parallelism) -> None:
    update = UpdateConfig(parallelism=parallelism, order=order)
    world, _ = update_processes(update, ends_after=1.0, exit_code=1)
    assert state(world) is UpdateState.PAUSED
    assert images(world).count("app:1") == 6 - parallelism


def test_tolerated_crash_makes_the_next_process_the_canary() -> None:
    world, _ = update_processes(UpdateConfig(max_failure_ratio=0.2), ends_after=1.0, exit_code=1)
    assert state(world) is UpdateState.PAUSED
    assert images(world).count("app:1") == 4


@pytest.mark.parametrize(
    ("update", "is_process", "second"),
    [
        (None, True, 3.02),
        (UpdateConfig(monitor=1.0), True, 1.02),
        (UpdateConfig(delay=0.1), True, 0.12),
        (UpdateConfig(failure_action=FailureAction.CONTINUE), True, 0.02),
        (None, False, 0.02),
    ],
)
def test_only_the_first_process_holds_up_an_update(update, is_process, second) -> None:
    world, start = update_processes(update, is_process=is_process)
    assert taken(world, start)[2] == second
    assert images(world) == ["app:2"] * 6


def test_a_node_may_change_while_the_tasks_of_a_removed_service_are_stopping_there() -> None:
    world = ReconcilerHarness(1)
    service_id = world.create(make_spec())
    world.run(2)

    def remove_and_drain(tx: Transaction) -> None:
        tx.delete("service", service_id, WHY)
        node = tx.node("n1")
        tx.change(node, WHY, spec=attrs.evolve(node.spec, availability=Availability.DRAIN))

    world.turn(remove_and_drain)
    world.run(5)
    assert list(world.store.tasks()) == []


def test_an_update_gives_a_container_to_a_service_that_had_none() -> None:
    world, spec = ReconcilerHarness(1), make_spec()
    service_id = world.create(attrs.evolve(spec, task=attrs.evolve(spec.task, container=None)))
    world.run(2)
    world.update(service_id, spec)
    world.run(10)
    assert [task.spec.container for task in world.live(service_id)] == [spec.task.container]
