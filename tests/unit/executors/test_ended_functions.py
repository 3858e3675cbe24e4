"""A function's executor gives the same answers after it has freed what an ended task held."""

import trio

from pyswarm.executors import CallableExecutor, TaskContext
from pyswarm.model import ContainerSpec, Endpoint, PortConfig, PublishMode, Task, TaskSpec


def test_start_wait_and_logs_can_be_repeated_after_the_end():
    async def greet(task):
        task.log("hello")

    async def check(ports):
        task = Task("t", "s", TaskSpec(), endpoint=Endpoint(ports=ports))
        executor = CallableExecutor({"greet": greet}, own_thread=False)
        try:
            await executor.prepare(TaskContext(task, "s", "n", ContainerSpec("greet"), {}))
            first = await executor.start("t"), await executor.wait("t")
            assert (await executor.start("t"), await executor.wait("t")) == first
            assert [line.data async for line in executor.logs("t", follow=True)] == [b"hello"]
        finally:
            await executor.aclose()

    trio.run(check, ())
    trio.run(check, (PortConfig(target_port=80, publish_mode=PublishMode.HOST),))
