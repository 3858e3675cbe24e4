"""Which changes start a new run of a job, and which continue the one it has."""

import pytest
import trio

from pyswarm import Converged, Failed
from pyswarm.errors import FailedPrecondition, InvalidArgument, UnknownKeyword
from pyswarm.model.settings import schedule
from support.job_swarms import ON_WORKERS, job_swarm

QUICK = {"env": {"SECONDS": "1"}}
FAILING = {"env": {"SECONDS": "1", "CODE": "1"}, "restart_condition": "none"}
DIGEST = "@sha256:" + "a" * 64

SETTINGS = [
    {},
    {"label_add": {"reviewed": "yes"}},
    {"remove_after": "24h", "priority": 5, "time_limit": "1h"},
    {"limit_memory": "1g", "constraints": ON_WORKERS},
    {"secrets": ["key"], "env_secrets": {"KEY": "key"}},
    {"image": "docker.io/library/work:latest"},
]
WORK = {
    "image": {"image": "work" + DIGEST},
    "command": {"args": ["other"]},
    "workdir": {"workdir": "/srv/releases/2"},
    "environment": {"env_add": {"A": "b"}},
    "mounts": {"mounts": ["data:/data"]},
    "configs": {"configs": ["settings"]},
    "replicas": {"replicas": 0},
    "result_limit": {"result_limit": None},
}


async def completed(jobs, **options):
    await jobs.cluster.secrets.create("key", "1")
    await jobs.cluster.configs.create("settings", "1")
    job = await jobs.submit(**QUICK | options)
    await job.wait_converged(check=True)
    return job


@pytest.mark.parametrize("options", [{"result_limit": "1k"}, {"mode": "global-job"}])
async def test_settings_and_their_rollbacks_repeat_nothing(options):
    async with job_swarm() as jobs:
        job = await completed(jobs, **options)
        for changes in SETTINGS:
            await job.update(**changes)
            await job.rollback()
        await jobs.advance(30)
        assert (job.job_status.iteration, jobs.started()) == (0, [0])


async def test_other_work_is_refused_if_it_would_discard_results():
    async with job_swarm() as jobs:
        job = await completed(jobs, result_limit="1k")
        for part, changes in WORK.items():
            with pytest.raises(FailedPrecondition, match=f"its {part} would discard") as caught:
                await job.update(**changes)
            assert "force=True" in caught.value.hint
        assert await job.results() == {0: 0}
        await job.update(args=["other"], force=True).wait_converged(check=True)
        with pytest.raises(FailedPrecondition, match="has results"):
            await job.rollback()
        assert jobs.started() == [0, 0]


async def test_other_work_starts_a_run_if_there_are_no_results():
    async with job_swarm() as jobs:
        job = await completed(jobs)
        for run, part in enumerate(list(WORK)[:-1], 1):
            await job.update(**WORK[part])
            assert job.job_status.iteration == run, part


async def test_undoing_and_redoing_a_forced_run_keeps_its_results():
    async with job_swarm() as jobs:
        job = await completed(jobs, result_limit="1k")
        await job.update(force=True).wait_converged(check=True)
        await job.rollback()
        await job.rollback()
        await job.update(job.previous_spec)
        await jobs.advance(30)
        assert (await job.results(), jobs.started()) == ({0: 0}, [0, 0])


@pytest.mark.parametrize(("code_1", "started"), [("1", [0, 0, 1, 1]), ("0", [0, 1])])
async def test_a_setting_repeats_a_failed_run_only_if_nothing_has_completed(code_1, started):
    async with job_swarm() as jobs:
        env = FAILING["env"] | {"CODE_1": code_1}
        job = await jobs.submit(**FAILING | {"env": env}, replicas=2)
        await job.wait_converged(check=False)
        assert isinstance(await job.update(limit_memory="1g").wait_converged(check=False), Failed)
        assert jobs.started() == started


@pytest.mark.parametrize("options", [{"result_limit": "1k"}, FAILING])
async def test_rotations_and_their_rollbacks_continue_a_completed_run_or_a_failed_one(options):
    async with job_swarm() as jobs:
        await jobs.cluster.secrets.create("key", "1")
        await jobs.cluster.configs.create("settings", "1")
        given = QUICK | options | {"secrets": ["key"], "configs": ["settings"]}
        job = await jobs.submit(**given)
        await job.wait_converged(check=False)
        await jobs.cluster.secrets.rotate("key", "2")
        await jobs.cluster.configs.rotate("settings", "2", remove_old=False)
        await jobs.cluster.services.apply("job", image="work", mode="replicated-job", **given)
        if "result_limit" in options:
            await job.rollback()
        await jobs.advance(30)
        assert jobs.started() == [0]


async def test_update_gives_a_run_with_results_new_code_but_apply_does_not(tmp_path):
    (module := tmp_path / "trial.py").write_text("VERSION = 1")
    async with job_swarm() as jobs:
        job = await completed(jobs, result_limit="1k")
        migration = await jobs.submit("migration", **QUICK)
        options = {"image": "work", "mode": "replicated-job", "result_limit": "1k", **QUICK}
        with pytest.raises(FailedPrecondition, match="its code would discard"):
            await jobs.cluster.services.apply("job", **options, code=[module])
        with pytest.raises(FailedPrecondition, match="its command would discard"):
            await job.update(code=[module], args=["other"])
        await job.update(code=[module])
        await migration.update(code=[module])
        assert (await job.results(), migration.job_status.iteration) == ({0: 0}, 1)


async def test_a_stack_repeats_its_job_only_for_other_work(tmp_path):
    async def deploy(label, release):
        (file := tmp_path / "stack.yml").write_text(
            "services:\n  migrate:\n    image: work\n"
            f"    environment: {{SECONDS: '1', RELEASE: '{release}'}}\n"
            f"    deploy: {{mode: replicated-job, labels: {{note: '{label}'}}}}\n"
        )
        stack = await jobs.cluster.stacks.deploy("shop", file)
        await jobs.advance(10)
        return stack

    async with job_swarm() as jobs:
        await deploy("a", 1)
        stack = await deploy("b", 1)
        await stack.rollback()
        assert jobs.started("shop_migrate") == [0]
        await deploy("b", 2)
        assert jobs.started("shop_migrate") == [0, 0]


async def test_a_stack_and_its_diff_refuse_to_discard_results(tmp_path):
    def files(release):
        (file := tmp_path / "stack.yml").write_text(
            f"services:\n  sweep:\n    image: work\n    environment: {{RELEASE: '{release}'}}\n"
            "    deploy: {mode: replicated-job, labels: {pyswarm.result-limit: 1k}}\n"
        )
        return file

    async with job_swarm() as jobs:
        await jobs.cluster.stacks.deploy("lab", files(1))
        await jobs.advance(30)
        for call in (jobs.cluster.stacks.diff, jobs.cluster.stacks.deploy):
            with pytest.raises(FailedPrecondition, match="has results"):
                await call("lab", files(2))


async def test_a_queued_run_gets_a_rotated_secret():
    async def run():
        result = await jobs.cluster.run(["x"], image="work", secrets=["key"], generic={"gpu": 1})
        exit_codes.append(result.exit_code)

    async with job_swarm() as jobs, trio.open_nursery() as nursery:
        await jobs.cluster.secrets.create("key", "1")
        await jobs.submit(generic={"gpu": 1})
        exit_codes = []
        nursery.start_soon(run)
        await jobs.advance(3)
        await jobs.cluster.secrets.rotate("key", "2")
    assert exit_codes == [0]


async def test_the_removed_keyword_names_its_remedy():
    async with job_swarm() as jobs:
        with pytest.raises(UnknownKeyword, match="Leave it out"):
            await (await jobs.submit()).update(rerun=False)


# -- a run that continues


@pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
async def test_tasks_without_a_node_get_the_new_settings(mode):
    async with job_swarm() as jobs:
        job = await jobs.submit(mode=mode, generic={"gpu": 2})
        await jobs.advance(3)
        await job.update(generic={"gpu": 2}, time_limit="5s", restart_condition="none")
        outcome = await job.update(generic={"gpu": 1}).wait_converged(check=False)
        assert [task.is_timed_out for task in outcome.tasks] == [True]
        assert job.job_status.iteration == 0


async def test_the_waiting_tasks_of_a_scheduled_run_keep_its_program():
    async with job_swarm() as jobs:
        job = await jobs.submit(replicas=2, generic={"gpu": 1}, schedule="@yearly")
        await job.update(force=True)
        await jobs.advance(3)
        await job.update(env={"VERSION": "2"}).wait_converged(check=True)
        assert not any("VERSION=2" in task.value.spec.container.env for task in await job.tasks())


async def test_a_running_task_keeps_its_settings_and_a_waiting_one_does_not():
    async with job_swarm() as jobs:
        job = await jobs.submit(replicas=2, generic={"gpu": 1}, retry_exit_codes=[])
        await jobs.advance(3)
        await job.update(time_limit="5s").wait_converged(check=False)
        assert (jobs.started(), jobs.finished()) == ([0, 1], [0])


@pytest.mark.parametrize("options", [{}, {"schedule": "@yearly"}])
async def test_fewer_replicas_apply_to_the_next_run(options):
    async with job_swarm() as jobs:
        job = await jobs.submit(replicas=4, max_concurrent=1, result_limit="1k", **QUICK, **options)
        await job.update(force=True)
        for replicas in (1, 2):
            await job.scale(replicas)
        await job.update(max_concurrent=None).wait_converged(check=True)
        assert list(await job.results()) == [0, 1, 2, 3]
        await job.update(force=True).wait_converged(check=True)
        assert list(await job.results()) == [0, 1]


async def test_the_limit_on_results_counts_the_replicas_that_a_run_keeps():
    async with job_swarm() as jobs:
        job = await jobs.submit(replicas=1000, max_concurrent=0, result_limit="1k")
        with pytest.raises(InvalidArgument, match="results of a job"):
            await job.update(replicas=1, result_limit="64k")


@pytest.mark.parametrize(("options", "count"), [({}, 5), ({"max_concurrent": 2}, 2)])
async def test_scaling_keeps_a_limit_and_the_lack_of_one(options, count):
    async with job_swarm() as jobs:
        await (await jobs.submit(replicas=2, **options)).scale(5)
        await jobs.advance(3)
        assert len(jobs.started()) == count


async def test_a_job_of_format_12_is_unchanged_if_it_is_applied_without_its_limit():
    async with job_swarm() as jobs:
        job = await jobs.submit(replicas=2, max_concurrent=2, **FAILING)
        await job.wait_converged(check=False)
        options = {"image": "work", "mode": "replicated-job", "replicas": 2, **FAILING}
        assert (await jobs.cluster.services.apply("job", **options)).version == job.version


# -- schedules


@pytest.mark.parametrize("options", [None, QUICK, FAILING])
async def test_removing_a_schedule_does_not_run_the_job(options):
    async with job_swarm() as jobs:
        job = await jobs.submit(schedule="@yearly", **options or QUICK)
        if options:
            await job.update(force=True).wait_converged(check=False)
        await job.scale(3)
        outcome = await job.update(schedule=None).wait_converged(timeout=60, check=False)
        await jobs.advance(60)
        assert type(outcome) is (Failed if options is FAILING else Converged)
        assert jobs.started() == [0] * bool(options)
        await job.update(force=True).wait_converged(check=False)
        assert jobs.started()[-2:] == [1, 2]


async def test_a_job_whose_zone_is_missing_does_not_run_and_is_reported(monkeypatch):
    zones = schedule._portable_zones() | {"Mars/Olympus"}  # as an earlier leader's database had
    monkeypatch.setattr(schedule, "_portable_zones", lambda: zones)
    async with job_swarm() as jobs:
        job = await jobs.submit(schedule="* * * * *", timezone="Mars/Olympus")
        await jobs.advance(130)
        for _ in range(2):
            (problem,) = (await jobs.cluster.health()).problems
            assert problem.code == "job-schedule" and "Mars/Olympus" in problem.message
        assert jobs.started() == []
        await job.update(timezone="UTC")
        await jobs.advance(61)
        assert (jobs.started(), (await jobs.cluster.health()).problems) == ([0], ())


async def test_a_schedule_in_a_rare_zone_that_is_due_in_years_is_healthy():
    async with job_swarm() as jobs:
        await jobs.submit(schedule="0 0 29 2 *", timezone="Australia/LHI")
        await jobs.advance(60)
        assert (await jobs.cluster.health()).problems == ()
