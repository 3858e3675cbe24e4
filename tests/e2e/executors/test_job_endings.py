"""How the end of a job's function decides whether its task is repeated."""

import pytest
import trio

from pyswarm import CallableExecutor, Cluster, Converged, TaskState
from pyswarm.testing import LocalSwarm
from support import job_endings as endings
from support.swarms import WAIT_S, until

IN_NODE = {
    f"{endings.__name__}:{function.__name__}": function
    for function in (endings.count, endings.too_large, endings.fail)
}


async def test_a_function_in_the_node_is_not_repeated_after_it_has_returned():
    async with LocalSwarm(1, 0, images=IN_NODE, virtual_time=True) as swarm:
        await endings.check_returns_are_final(swarm["node-1"])


@pytest.mark.long
async def test_a_function_in_a_process_is_not_repeated_after_it_has_returned():
    async with Cluster.init() as cluster:
        await endings.check_returns_are_final(cluster)


@pytest.mark.parametrize(
    "functions",
    [endings.STOPPED[:1], pytest.param(endings.STOPPED[1:], marks=pytest.mark.long)],
    ids=["wait_stop", "other ways"],
)
async def test_a_function_that_has_seen_a_signal_from_outside_is_repeated(functions):
    async with Cluster.init() as cluster:
        await endings.check_stops_are_repeated(cluster, functions)


@pytest.mark.long
@pytest.mark.parametrize("limit", ["1k", None])
async def test_a_process_that_finishes_unaware_of_a_drain_has_completed(limit):
    async with Cluster.init() as cluster:
        job = await cluster.services.create(
            "job",
            function=endings.finishes_during_its_grace,
            mode="replicated-job",
            result_limit=limit,
        )

        async def is_under_way() -> bool:
            return bool(await job.running() and [line async for line in job.logs()])

        async def has_ended() -> bool:
            return (await first.refresh()).state > TaskState.RUNNING

        await until(is_under_way)
        (first,) = await job.running()
        await (await cluster.nodes.list())[0].drain()
        await until(has_ended)
        assert first.state is TaskState.COMPLETE
        assert isinstance(await job.wait_converged(timeout=WAIT_S), Converged)
        assert not limit or await job.results() == {0: "whole"}


def listens(task):
    return "half" if task.wait_stop(20) else "whole"


async def swallows_the_cancellation(task):
    try:
        await trio.sleep(20)
    except trio.Cancelled:
        return "half"
    return "whole"


@pytest.mark.parametrize("function", [listens, swallows_the_cancellation])
async def test_a_function_in_the_node_that_is_stopped_leaves_no_result(function):
    async with LocalSwarm(1, 0, images={"a:work": function}, virtual_time=True) as swarm:
        options = {"mode": "replicated-job", "result_limit": "1k", "retry_exit_codes": []}
        job = await swarm["node-1"].services.create("job", function="a:work", **options)
        (node,) = await swarm["node-1"].nodes.list()
        await swarm.advance(5)
        await node.drain()
        await swarm.advance(5)
        await node.activate()
        await job.wait_converged(timeout=600, check=True)
        assert (await job.results(), len(await job.tasks())) == ({0: "whole"}, 2)


async def test_a_function_in_the_node_that_finishes_unaware_of_a_drain_has_completed():
    def work(task):
        executor._runs[task.id].stopping.wait(WAIT_S)  # unlike wait_stop, this is not noticed
        return "whole"

    executor = CallableExecutor({"work": work})
    async with Cluster.init(executor=executor) as cluster:
        options = {"mode": "replicated-job", "result_limit": "1k"}
        job = await cluster.services.create("job", image="work", **options)
        await until(job.running)
        await (await cluster.nodes.list())[0].drain()
        await until(job.results)
        assert await job.results() == {0: "whole"}
