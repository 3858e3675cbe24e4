"""A job's life: its outcome, retries, cancelling, throttling and expiry, also under faults.

The tests judge by what the tasks really ran.
"""

from datetime import timedelta

import pytest

from pyswarm import (
    Blocked,
    Converged,
    DeadlineExceeded,
    Failed,
    InvalidArgument,
    NotConverged,
    NotFound,
    TaskState,
)
from pyswarm.model import ReplicatedJob
from support.job_swarms import ON_WORKERS, job_swarm

pytestmark = pytest.mark.computes

MODES = pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
GPU = {"generic": {"gpu": 1}}

STACK = """
services:
  prepare: {{image: work, environment: {env}, deploy: {{mode: {mode}}}}}
  app:
    image: work
    environment: {{SECONDS: "9000", VERSION: "{version}"}}
    depends_on: {{prepare: {{condition: service_completed_successfully}}}}
"""


async def deploy(jobs, tmp_path, mode="replicated-job", env=None, version=1, **options):
    path = tmp_path / "stack.yml"
    path.write_text(
        STACK.format(mode=mode, env={"VERSION": version, **(env or {})}, version=version)
    )
    return await jobs.cluster.stacks.deploy("site", path, **options)


async def lines_of(job) -> list[str]:
    return [line.text async for line in job.logs()]


# -- completions


@MODES
@pytest.mark.parametrize("seconds_apart", [25, pytest.param(300, marks=pytest.mark.long)])
async def test_work_that_a_cut_off_node_has_done_is_not_repeated(mode, seconds_apart):
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(mode=mode, constraints=ON_WORKERS)
        await jobs.advance(3)
        jobs.network.isolate("node-2")
        await jobs.advance(seconds_apart)
        jobs.network.heal()
        await jobs.advance(40)
        assert isinstance(await job.outcome(), Converged)
        assert (jobs.started(), await jobs.problems(), job.warnings) == ([0], [], ())


@pytest.mark.parametrize("code", ["0", "1"])
@pytest.mark.long
async def test_a_copy_that_runs_may_finish_but_is_not_retried(code):
    async with job_swarm(workers=1) as jobs:
        await (await jobs.node("node-1")).pause()
        job = await jobs.submit(env={"SECONDS": "20,100", "CODE": f"0,{code}"})
        await jobs.advance(3)
        await (await jobs.node("node-1")).activate()
        jobs.network.isolate("node-2")
        await jobs.advance(40)
        jobs.network.heal()
        await jobs.advance(20)
        assert TaskState.COMPLETE in [task.state for task in await job.tasks()]
        assert await job.outcome() is None
        await jobs.advance(300)
        assert isinstance(await job.outcome(), Converged)
        assert (jobs.started(), jobs.finished(), await jobs.problems()) == ([0, 0], [0, 0], [])


async def test_a_late_completion_ends_the_retries_of_its_slot():
    async with job_swarm(workers=1) as jobs:
        await (await jobs.node("node-1")).pause()
        job = await jobs.submit(env={"SECONDS": "20,1", "CODE": "0,1"}, restart_delay=30)
        await jobs.advance(3)
        await (await jobs.node("node-1")).activate()
        jobs.network.isolate("node-2")
        await jobs.advance(55)
        jobs.network.heal()
        assert isinstance(await job.wait_converged(), Converged)
        started = jobs.started()
        await jobs.advance(60)
        assert jobs.started() == started == [0, 0]


@pytest.mark.long
async def test_a_lost_job_succeeds_when_its_node_reports_the_completion():
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(constraints=ON_WORKERS, restart_condition="none")
        await jobs.advance(3)
        jobs.network.isolate("node-2")
        assert "its node is down" in (await job.wait_converged(check=False)).reason
        assert "was lost with its node" in str(await job.progress())
        await jobs.advance(30)
        jobs.network.heal()
        await jobs.advance(60)
        assert isinstance(await job.outcome(), Converged)


@pytest.mark.parametrize("ordered", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_dependent_waits_for_a_global_job_on_every_node(tmp_path, ordered):
    async with job_swarm(workers=2) as jobs:
        await (await jobs.node("node-3")).taint("reserved")
        await deploy(jobs, tmp_path, "global-job", {"SECONDS_node-2": "90"}, ordered=ordered)
        await jobs.advance(80)
        assert jobs.started("site_app") == []
        await jobs.advance(20)
        assert (jobs.started("site_app"), await jobs.problems()) == ([1], [])
        assert jobs.nodes_of("site_prepare") == ["node-1", "node-2"]


@pytest.mark.long
async def test_a_global_job_runs_where_its_neighbour_arrives():
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(mode="global-job", constraints=["services==cache"])
        forever = {"mode": "replicated", "env": {"SECONDS": "9000"}}
        await jobs.submit("cache", **forever, constraints=ON_WORKERS)
        await jobs.advance(200)
        assert len((await job.outcome()).tasks) == 1
        assert (jobs.nodes_of(), await jobs.problems()) == (["node-2"], [])


@pytest.mark.long
async def test_a_global_job_that_converges_without_a_lost_node_says_so():
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(mode="global-job")
        await jobs.advance(3)
        await jobs.swarm.crash("node-2")
        assert isinstance(await job.wait_converged(), Converged)
        (warning,) = job.warnings
        assert "has not completed on nodes that were lost, drained or excluded: node-2" in warning
        await jobs.swarm.restart("node-2")
        await jobs.advance(60)
        assert (len((await job.outcome()).tasks), job.warnings) == (2, ())


# -- outcomes and retries


@pytest.mark.parametrize("managers", [1, 3])
async def test_a_timeout_of_zero_asks_without_waiting(managers):
    async with job_swarm(managers) as jobs:
        await jobs.submit()
        handles = [await node.services.get("job") for node in jobs.swarm.managers]
        for job in handles:
            assert await job.outcome() is None
            with pytest.raises(DeadlineExceeded, match="did not converge within 0 s: 0 of 1"):
                await job.wait_converged(timeout=0)
        await jobs.advance(30)
        for job in handles:
            for timeout in (0, 1e-6):
                assert isinstance(await job.wait_converged(timeout=timeout), Converged)
        await job.remove()
        with pytest.raises(NotFound):
            await job.outcome()


async def test_a_service_has_an_outcome_too():
    async with job_swarm() as jobs:
        web = await jobs.submit(mode="replicated", env={"SECONDS": "9000"}, replicas=1, **GPU)
        await jobs.advance(1)
        assert isinstance(await web.outcome(), Converged)
        await web.scale(2)
        assert isinstance(await web.outcome(), Blocked)


async def test_a_job_is_blocked_if_an_interrupted_index_waits_behind_one_without_a_node():
    async with job_swarm() as jobs:
        job = await jobs.submit(replicas=2, max_concurrent=2, env={"SECONDS": "9000"})
        await jobs.advance(3)
        assert jobs.started() == [0, 1]
        await job.update(max_concurrent=1)
        for node in await jobs.cluster.nodes.list():
            await node.drain()
        await jobs.advance(30)
        outcome = await job.wait_converged(timeout=5, check=False)
        assert isinstance(outcome, Blocked) and "no suitable node" in outcome.reason


@pytest.mark.long
async def test_a_checked_wait_forgets_the_failures_of_an_index_that_has_succeeded():
    async with job_swarm() as jobs:
        env = {"SECONDS": "120", "SECONDS_0": "0", "CODE_0": "1,1,1,0"}
        job = await jobs.submit(replicas=2, env=env)
        assert len((await job.wait_converged(check=True)).tasks) == 2


@pytest.mark.long
async def test_a_checked_wait_lets_a_job_use_all_its_attempts():
    async with job_swarm() as jobs:
        job = await jobs.submit(env={"CODE": "1,1,1,1,1,0"}, restart_max_attempts=5)
        await job.wait_converged(check=True)
        await job.update(env={"CODE": "1"}, restart_window=1)
        with pytest.raises(NotConverged, match="failed 3 times in a row"):
            await job.wait_converged(check=True)


@MODES
async def test_only_the_listed_exit_codes_are_retried(mode):
    async with job_swarm() as jobs:
        job = await jobs.submit(mode=mode, env={"CODE": "75,76,1,0"}, retry_exit_codes=[76, 75])
        outcome = await job.wait_converged(check=False)
        assert (outcome.tasks[0].exit_code, outcome.last_lines) == (1, ("working",))
        await jobs.advance(100)
        assert jobs.started() == [0, 0, 0]


@pytest.mark.parametrize("fault", ["drain", "crash", "restart", "preempt"])
@pytest.mark.long
async def test_a_job_without_retries_survives_what_is_not_its_fault(fault):
    async with job_swarm(workers=1) as jobs:
        await (await jobs.node("node-1")).pause()
        job = await jobs.submit(retry_exit_codes=[], **GPU)
        await jobs.advance(3)
        if fault == "preempt":
            await jobs.submit("urgent", priority=5, **GPU)
        elif fault == "drain":
            await (await jobs.node("node-2")).drain()
        else:
            await jobs.swarm.crash("node-2")
        if fault == "restart":
            await jobs.swarm.restart("node-2")
        await (await jobs.node("node-1")).activate()
        assert isinstance(await job.wait_converged(), Converged)
        assert (jobs.started(), jobs.finished()) == ([0, 0], [0])


@pytest.mark.parametrize(("code", "attempts"), [(124, 2), (143, 1)])
async def test_a_task_that_exceeds_its_time_limit_is_retried_as_124(code, attempts):
    async with job_swarm() as jobs:
        job = await jobs.submit(time_limit=1, retry_exit_codes=[code], restart_max_attempts=1)
        assert isinstance(await job.wait_converged(timeout=30, check=False), Failed)
        await jobs.advance(1)  # the signal's code arrives in a later report
        assert [task.exit_code for task in await job.tasks()] == [124] * attempts
        assert isinstance(await job.outcome(), Failed) and jobs.started() == [0] * attempts


async def test_removing_the_failed_tasks_retries_their_indexes():
    async with job_swarm() as jobs:
        job = await jobs.submit(replicas=3, env={"CODE_1": "1,0"}, retry_exit_codes=[])
        for task in (await job.wait_converged(check=False)).tasks:
            await (await jobs.cluster.tasks.get(task.id)).remove()
        assert isinstance(await job.wait_converged(), Converged)
        assert jobs.started() == [0, 1, 1, 2]


async def test_the_failures_of_five_runs_are_kept():
    async with job_swarm() as jobs:
        job = await jobs.submit(env={"SECONDS": "0", "CODE": "1"}, restart_max_attempts=1)
        for _ in range(5):
            await job.wait_converged(check=False)
            await job.update(force=True)
        await job.wait_converged(check=False)
        assert sorted(task.job_iteration for task in await job.tasks()) == sorted(
            [*range(1, 6)] * 2
        )


async def test_a_drained_job_names_the_drain():
    async with job_swarm() as jobs:
        job = await jobs.submit(restart_condition="none")
        await jobs.advance(3)
        await (await jobs.node("node-1")).drain()
        assert "because its node was drained;" in (await job.wait_converged(check=False)).reason


async def test_a_clean_restart_of_its_node_leaves_a_stopped_task_alone():
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(constraints=ON_WORKERS)
        await jobs.advance(3)
        (task,) = await job.running()
        await jobs.swarm.restart(await jobs.swarm.stop("node-2"))
        await jobs.advance(10)
        assert (await task.refresh()).state is TaskState.SHUTDOWN


async def test_health_ignores_a_service_only_if_told_to():
    async with job_swarm() as jobs:
        failing = {"env": {"SECONDS": "1", "CODE": "1"}, "affects_health": False}
        job = await jobs.submit(**failing, retry_exit_codes=[])
        await jobs.submit("web", **failing, mode="replicated")
        await jobs.advance(30)
        assert (await jobs.cluster.health()).problems == ()
        await job.update(affects_health=True).wait_converged(check=False)
        assert len(await jobs.problems()) == 1


async def test_a_stack_file_sets_retries_and_health_as_labels(tmp_path):
    path = tmp_path / "stack.yml"
    labels = "pyswarm.retry-exit-codes: 75, pyswarm.affects-health: false"
    job = "{image: work, environment: {CODE: '75,1'}, deploy: {mode: replicated-job, labels: {%s}}}"
    async with job_swarm() as jobs:
        path.write_text(f"services: {{job: {job % labels}}}")
        await (await jobs.cluster.stacks.deploy("site", path)).wait_converged(check=False)
        assert (jobs.started("site_job"), await jobs.problems()) == ([0, 0], [])
        path.write_text(f"services: {{job: {job % 'pyswarm.remove-after: 1h'}}}")
        with pytest.raises(InvalidArgument, match="a stack's job must stay"):
            await jobs.cluster.stacks.deploy("site", path)


# -- cancelling


@MODES
@pytest.mark.parametrize("how", ["cancel", "update"])
async def test_a_stopped_run_keeps_its_logs(mode, how):
    async with job_swarm() as jobs:
        job = await jobs.submit(mode=mode)
        await jobs.advance(3)
        await (job.cancel() if how == "cancel" else job.update(constraints=ON_WORKERS, force=True))
        await jobs.advance(60)
        assert (await lines_of(job), jobs.finished()) == (["working"], [])


@MODES
@pytest.mark.long
async def test_a_cancelled_job_stays_cancelled_until_it_is_updated(mode):
    async with job_swarm(managers=3, workers=1) as jobs:
        options = {"image": "work", "mode": mode, "constraints": ON_WORKERS, "secrets": ["key"]}
        await jobs.cluster.secrets.create("key", "1")
        job = await jobs.submit(**options)
        await jobs.advance(3)
        assert (await job.cancel().wait_converged(check=False)).is_cancelled
        version = job.version
        await job.cancel()
        assert job.version == version
        await jobs.cluster.services.apply("job", **options)
        await job.update(labels={"seen": "yes"})
        await jobs.cluster.secrets.rotate("key", "2")
        await jobs.swarm.join("node-5")
        await jobs.replace_leader()
        await jobs.advance(60)
        job = await jobs.cluster.services.get("job")
        with pytest.raises(NotConverged, match="job failed: the job was cancelled"):
            await job.wait_converged(check=True)
        assert jobs.started() == [0]
        assert isinstance(await job.update(force=True).wait_converged(), Converged)


@pytest.mark.parametrize("code", ["0", "1"])
async def test_cancelling_leaves_an_ended_run_alone(code):
    async with job_swarm() as jobs:
        job = await jobs.submit(env={"CODE": code}, retry_exit_codes=[])
        outcome = await job.wait_converged(check=False)
        await job.cancel()
        assert await job.outcome() == outcome


@pytest.mark.long
async def test_cancelling_stops_waiting_preempted_and_lost_tasks():
    async with job_swarm(workers=2) as jobs:
        job = await jobs.submit(replicas=6, max_concurrent=4, env={"SECONDS": "200"}, **GPU)
        await jobs.advance(3)
        await jobs.submit("urgent", priority=5, constraints=["node.role==manager"], **GPU)
        await jobs.advance(1)
        jobs.network.isolate("node-2")
        await job.cancel()
        await jobs.advance(0.2)
        assert await job.outcome() is None  # the task on node-2 may still be running
        assert (await job.wait_converged(check=False)).is_cancelled
        jobs.network.heal()
        await jobs.advance(300)
        assert (await job.outcome()).is_cancelled
        assert (jobs.started(), jobs.finished()) == ([0, 1, 2], [])


@pytest.mark.parametrize("overlap", ["skip", "allow"])
@pytest.mark.long
async def test_the_schedule_starts_a_new_run_after_a_cancellation(overlap):
    async with job_swarm() as jobs:
        job = await jobs.submit(schedule="* * * * *", overlap=overlap, env={"SECONDS": "150"})
        await job.cancel()
        assert not job.job_status.is_cancelled
        await jobs.advance(125 - jobs.cluster.now() % 60)
        started = len(jobs.started())
        assert (await job.cancel().wait_converged(check=False)).is_cancelled
        assert await job.running() == []
        await jobs.advance(60)
        assert (await job.outcome(), len(jobs.started())) == (None, started + 1)
        await job.cancel()
        await job.update(force=True)
        assert not job.job_status.is_cancelled


@pytest.mark.parametrize("ordered", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_cancelled_job_releases_no_dependents(tmp_path, ordered):
    async with job_swarm() as jobs:
        stack = await deploy(jobs, tmp_path, ordered=ordered)
        await jobs.advance(3)
        job = await jobs.cluster.services.get("site_prepare")
        await job.cancel()
        await deploy(jobs, tmp_path, ordered=ordered)
        outcomes = (await stack.wait_converged(check=False)).outcomes
        assert sorted(type(outcome).__name__ for outcome in outcomes) == ["Blocked", "Failed"]
        await jobs.advance(60)
        assert (jobs.started("site_prepare"), jobs.started("site_app")) == ([0], [])
        await job.update(force=True)
        await stack.wait_converged(check=True)


# -- continuing a run


@pytest.mark.parametrize("at_once", [2, 6])
@pytest.mark.long
async def test_a_suspended_job_continues_where_it_was(at_once):
    async with job_swarm(managers=3) as jobs:
        await (await jobs.node("node-3")).pause()
        job = await jobs.submit(replicas=6, max_concurrent=at_once, **GPU)
        await jobs.advance(3)
        outcome = await job.update(max_concurrent=0).wait_converged(check=False)
        assert (type(outcome), jobs.finished()) == (Blocked, [0, 1])
        await jobs.replace_leader()
        await jobs.advance(200)
        assert (jobs.started(), await jobs.problems()) == ([0, 1], [])
        job = await jobs.cluster.services.get("job")
        await job.update(max_concurrent=1, replicas=7)
        await jobs.advance(30)
        assert jobs.started() == [0, 1, 2, 3]
        await job.wait_converged(check=True)
        await job.update(replicas=8).wait_converged(check=True)
        assert jobs.started() == [*range(8)]


async def test_a_suspension_delays_retries_and_keeps_their_count():
    async with job_swarm() as jobs:
        job = await jobs.submit(env={"CODE": "1"}, restart_max_attempts=2)
        await jobs.advance(30)
        await job.update(max_concurrent=0)
        await jobs.advance(200)
        assert (type(await job.outcome()), jobs.started()) == (Blocked, [0, 0])
        outcome = await job.update(max_concurrent=1).wait_converged(check=False)
        assert (type(outcome), jobs.started()) == (Failed, [0, 0, 0])


@pytest.mark.long
async def test_a_suspended_gang_runs_whole_or_not_at_all():
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(replicas=2, gang=True, env={"SECONDS": "100"}, **GPU)
        await jobs.advance(3)
        await job.update(max_concurrent=0)
        await (await jobs.node("node-2")).drain()
        await jobs.advance(10)
        await (await jobs.node("node-2")).activate()
        await jobs.advance(200)
        assert (jobs.started(), jobs.finished()) == ([0, 1], [])
        await job.update(max_concurrent=2).wait_converged(check=True)
        assert jobs.finished() == [0, 1]


async def test_a_rotation_does_not_start_a_suspended_job_over():
    async with job_swarm() as jobs:
        await jobs.cluster.secrets.create("key", "1")
        job = await jobs.submit(replicas=2, max_concurrent=1, secrets=["key"], env={"SECONDS": "1"})
        await job.update(max_concurrent=0).wait_converged(check=False)
        await jobs.cluster.secrets.rotate("key", "2")
        await job.update(max_concurrent=1).wait_converged(check=True)
        assert jobs.started() == [0, 1]


async def test_a_transaction_can_continue_a_run():
    async with job_swarm() as jobs:
        job = await jobs.submit(env={"SECONDS": "1"})
        await job.wait_converged(check=True)
        async with jobs.cluster.transaction() as tx:
            tx.services.update(job, replicas=2)
        await job.wait_converged(check=True)
        assert jobs.started() == [0, 1]


@pytest.mark.parametrize("before", [0, 1])
async def test_more_replicas_of_a_scheduled_job_apply_to_its_next_run(before):
    async with job_swarm() as jobs:
        job = await jobs.submit(
            schedule="@yearly", replicas=before, max_concurrent=5, env={"SECONDS": "1"}
        )
        await job.update(force=True).wait_converged(check=True)
        await job.update(replicas=2)
        await job.scale(3)
        await job.update(labels={"seen": "yes"})
        await job.wait_converged(check=True)
        assert len(jobs.started()) == before
        await job.update(replicas=5)
        await job.update(force=True).wait_converged(check=True)
        assert len(jobs.started()) == before + 5


async def test_only_a_job_can_be_cancelled():
    async with job_swarm() as jobs:
        web = await jobs.submit("web", mode="replicated")
        with pytest.raises(InvalidArgument, match="web is not a job"):
            await web.cancel()


# -- expiry


@pytest.mark.long
async def test_a_job_is_removed_when_its_period_after_the_run_is_over():
    async with job_swarm(managers=3, workers=1) as jobs:
        options = {"env": {"CODE": "1,0"}, "restart_delay": 90, "constraints": ON_WORKERS}
        job = await jobs.submit(remove_after=timedelta(minutes=1), **options)
        await job.wait_converged(check=True)
        ended_at = jobs.cluster.now()
        await jobs.advance(10)
        await job.update(labels={"seen": "yes"})
        await jobs.replace_leader()
        await jobs.advance(ended_at + 58 - jobs.cluster.now())
        assert await lines_of(await jobs.cluster.services.get("job")) == ["working"] * 2
        await jobs.advance(4)
        assert await jobs.cluster.services.list() == await jobs.cluster.tasks.list() == []


@pytest.mark.long
async def test_a_job_that_waits_or_runs_again_is_not_removed():
    async with job_swarm() as jobs:
        await jobs.submit("waiting", remove_after="10s", constraints=ON_WORKERS)
        job = await jobs.submit(remove_after="10s")
        await job.wait_converged()
        await jobs.advance(5)
        await job.update(force=True).wait_converged(check=True)
        await job.update(remove_after=None)
        await jobs.advance(100)
        assert len(await jobs.cluster.services.list()) == 2


async def test_a_short_period_leaves_time_to_read_the_outcome():
    async with job_swarm() as jobs:
        job = await jobs.submit(remove_after="100ms", env={"SECONDS": "0"})
        await jobs.advance(4)
        await job.wait_converged(check=True)
        await jobs.advance(2)
        assert await jobs.cluster.services.list() == []


async def test_the_period_of_a_cancelled_job_begins_when_its_node_is_given_up():
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(remove_after="10s", constraints=ON_WORKERS)
        await jobs.advance(3)
        await jobs.swarm.crash("node-2")
        await job.cancel().wait_converged(check=False)
        await jobs.advance(9)
        assert (await job.outcome()).is_cancelled
        await jobs.advance(2)
        assert await jobs.cluster.services.list() == []


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"remove_after": "1h", "mode": "replicated"}, "only jobs have this setting"),
        ({"remove_after": 0}, "expected a duration such as 1h"),
        ({"remove_after": "1h", "schedule": "@daily"}, "must stay for its next run"),
        ({"remove_after": "1h", "labels": {"com.docker.stack.namespace": "a"}}, "stack's job"),
        ({"retry_exit_codes": [1], "mode": "global"}, "only jobs have this setting"),
        ({"retry_exit_codes": [0]}, "exit codes other than 0"),
        ({"retry_exit_codes": [-9]}, "exit codes other than 0"),
        ({"retry_exit_codes": "75"}, "list"),
        ({"retry_exit_codes": [True]}, "list"),
        ({"retry_exit_codes": [75], "restart_condition": "none"}, "repeats no task"),
        ({"labels": {"pyswarm.affects-health": "no"}}, "expected true or false"),
    ],
)
async def test_wrong_settings_are_refused(options, message):
    async with job_swarm() as jobs:
        with pytest.raises(InvalidArgument, match=message):
            await jobs.submit(**options)


# -- a job without replicas


@pytest.mark.parametrize("options", [{"replicas": 0}, {"mode": ReplicatedJob(0, 0)}])
async def test_a_job_without_replicas_runs_when_it_is_scaled_up(options):
    async with job_swarm() as jobs:
        await (await jobs.submit(**options)).scale(3)
        await jobs.advance(3)
        assert jobs.started() == [0, 1, 2]


@pytest.mark.parametrize(
    ("options", "changes"),
    [
        ({"replicas": 0, "max_concurrent": 0}, []),
        ({"replicas": 0}, [{"max_concurrent": 0}]),
        ({"mode": ReplicatedJob(0, 0), "labels": {"pyswarm.suspended": "true"}}, []),  # of 1.5
        ({"replicas": 0}, [{"replicas": 2, "max_concurrent": 0}]),
        ({"replicas": 2, "max_concurrent": 0}, [{"replicas": 0}, {"labels": {"a": "b"}}]),
    ],
)
async def test_a_suspended_job_stays_so_when_it_is_scaled_up(options, changes):
    async with job_swarm() as jobs:
        job = await jobs.submit(**options)
        for change in changes:
            await job.update(**change)
        assert isinstance(await job.scale(3).wait_converged(check=False), Blocked)
        assert jobs.started() == []


@pytest.mark.parametrize(
    ("options", "changes", "count"),
    [
        ({"replicas": 0, "max_concurrent": 0}, [], 0),
        ({"replicas": 2}, [{"max_concurrent": 0}, {"replicas": 0}], 0),
        ({"mode": ReplicatedJob(2)}, [{"max_concurrent": 0}], 2),
    ],
)
async def test_resuming_a_job_keeps_its_number_of_replicas(options, changes, count):
    async with job_swarm() as jobs:
        job = await jobs.submit(**options)
        for change in changes:
            await job.update(**change)
        assert job.replicas == count
        await job.update(max_concurrent=3)
        assert len((await job.wait_converged(check=True)).tasks) == count
        assert job.spec.labels == {}
