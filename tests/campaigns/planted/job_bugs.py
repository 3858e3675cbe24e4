"""Bugs in the runs of jobs, which the checks of ``jobs`` must find."""

from __future__ import annotations

from contextlib import suppress

from campaigns.planted.swarms import Swarm, scenario
from campaigns.planted.table import Patch, planted
from pyswarm._core.node.handlers import job_runs, nodes
from pyswarm._core.orchestrator import job_expiry, jobs, restart, task
from pyswarm._core.orchestrator.job_state import JobState, RunStatus
from pyswarm.errors import FailedPrecondition
from pyswarm.model.requests import CancelRun


@scenario("jobs", workers=1)
def a_job_completes_while_its_node_is_cut_off(swarm: Swarm) -> None:
    swarm.create_job("import", 5, constraints=["node.role==worker"])
    swarm.world.network.partition(["node-1"], ["node-2"])
    swarm.world.run(40)
    swarm.world.network.heal()
    swarm.world.run(20)


@planted(a_job_completes_while_its_node_is_cut_off, finds="completions: .* starts, but")
def repeats_a_completed_slot(patch: Patch) -> None:
    """A successor starts although its lost predecessor has reported its completion."""
    patch.setattr(restart, "is_slot_completed", lambda task, tasks: False)


@scenario("jobs")
def a_completed_job_gets_a_label(swarm: Swarm) -> None:
    swarm.create_job("charge", 1)
    swarm.world.run(3)
    swarm.update("charge", labels={"reviewed": "yes"})


@planted(a_completed_job_gets_a_label, finds="completions: a new run repeats")
def starts_a_run_for_every_update(patch: Patch) -> None:
    """Settings count as other work."""
    patch.setattr(job_runs, "starts_run", lambda *_, **__: True)


@scenario("jobs")
def a_job_with_results_gets_another_command(swarm: Swarm) -> None:
    swarm.create_job("sweep", 1, result_limit=64)
    swarm.world.run(3)
    with suppress(FailedPrecondition):
        swarm.update("sweep", command=("sleep", "2"))


@planted(a_job_with_results_gets_another_command, finds="results: a new run discards")
def discards_results_for_other_work(patch: Patch) -> None:
    """The table does not see the results of the current run."""
    patch.setattr(job_runs, "read_run_status", lambda *_: RunStatus(JobState.COMPLETED))


@scenario("jobs", workers=2)
def an_index_completes_twice(swarm: Swarm) -> None:
    swarm.create_job("count", 8, constraints=["node.role==worker"], result_limit=64)
    (task,) = swarm.store.tasks_of_service(swarm.service("count").id)
    lost = next(name for name, host in swarm.world.hosts.items() if host.node_id == task.node_id)
    swarm.world.network.partition([name for name in swarm.world.hosts if name != lost], [lost])
    swarm.world.run(60)
    swarm.world.network.heal()
    swarm.world.run(20)


@planted(an_index_completes_twice, finds="results: .* has completed second")
def keeps_the_result_of_a_second_completion(patch: Patch) -> None:
    """The leader does not look for an earlier result of the index."""
    patch.setattr(nodes, "tasks_of_slot", lambda *_: [])


@scenario("jobs")
def a_job_is_cancelled_between_two_attempts(swarm: Swarm) -> None:
    swarm.create("build", image="crashing", mode="replicated-job", restart_delay=3)
    job = swarm.service("build")
    swarm.request(CancelRun(job.id))
    swarm.world.run(5)


@planted(a_job_is_cancelled_between_two_attempts, finds="cancelled jobs")
def leaves_the_waiting_tasks_of_a_cancelled_job(patch: Patch) -> None:
    """Cancelling stops no task."""
    patch.setattr(jobs, "_stop_cancelled", lambda tx, service_id: True)


@scenario("jobs")
def a_job_fails_for_good(swarm: Swarm) -> None:
    options = {"restart_delay": 0.1, "restart_max_attempts": 1, "retry_exit_codes": [75]}
    swarm.create("build", image="crashing", mode="replicated-job", **options)


@planted(a_job_fails_for_good, finds="retries: .* repeats the exit code 1")
def retries_every_exit_code(patch: Patch) -> None:
    """The list of exit codes is ignored."""
    patch.setattr(task, "may_retry", lambda labels, code: True)


@scenario("jobs")
def a_job_runs_for_longer_than_it_is_kept(swarm: Swarm) -> None:
    swarm.create_job("export", 8, remove_after=1)
    swarm.world.run(10)


@planted(a_job_runs_for_longer_than_it_is_kept, finds="job expiry")
def removes_a_job_that_still_runs(patch: Patch) -> None:
    """Every run counts as ended."""
    patch.setattr(job_expiry, "read_run_status", lambda *_: RunStatus(JobState.COMPLETED))
