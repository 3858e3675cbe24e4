"""What can never happen to a job does not hold up its waits, its log or its dependents."""

import pytest

from pyswarm import CallableExecutor, NotConverged
from support.job_swarms import ON_WORKERS, JobSwarm, job_swarm

pytestmark = pytest.mark.computes

STACK = """
services:
  prepare:
    image: work
    environment: {SECONDS_node-2: "100"}
    deploy:
      mode: global-job
      resources:
        reservations: {generic_resources: [{discrete_resource_spec: {kind: gpu, value: 1}}]}
  app:
    image: work
    environment: {SECONDS: "9000"}
    depends_on: {prepare: {condition: service_completed_successfully}}
"""


async def test_a_checked_wait_does_not_take_hours_to_report_a_missing_image():
    async with job_swarm() as jobs:
        job = await jobs.submit(image="wrok", restart_max_attempts=100)
        with pytest.raises(NotConverged, match="No such image"):
            await job.wait_converged(check=True)
        assert sum(bool(task.err) for task in await job.tasks()) == 11


async def test_a_checked_wait_lets_a_program_that_fails_use_many_attempts():
    async with job_swarm() as jobs:
        job = await jobs.submit(env={"CODE": "1,1,1,1,0"}, restart_max_attempts=100)
        await job.wait_converged(check=True)


async def test_a_log_is_complete_without_the_lost_node_of_an_interrupted_run():
    async with job_swarm(workers=1) as jobs:
        job = await jobs.submit(constraints=ON_WORKERS)
        await jobs.advance(3)
        await job.update(constraints=["node.role==manager"], force=True)
        await job.wait_converged(check=True)
        await jobs.swarm.crash("node-2")
        await jobs.advance(60)
        assert [line.text async for line in job.logs()] == ["working"]


class MixedSwarm(JobSwarm):
    def _executor(self, name):
        generic = {} if name == "node-3" else {"gpu": 1}
        return CallableExecutor({"work": self._work}, generic=generic, own_thread=False)


async def test_dependents_do_not_wait_for_a_global_job_on_a_node_without_its_device(tmp_path):
    (path := tmp_path / "stack.yml").write_text(STACK)
    jobs = MixedSwarm(managers=1, workers=2, seed=0)
    async with jobs.swarm:
        await jobs.cluster.stacks.deploy("site", path)
        await jobs.advance(60)
        assert not jobs.started("site_app")
        await jobs.advance(60)
        assert jobs.started("site_app")
