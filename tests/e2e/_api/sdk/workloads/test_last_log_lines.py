"""Outcomes and explanations include the last log lines of a failed task."""

from __future__ import annotations

import pytest
import trio

from pyswarm import CallableExecutor, DeadlineExceeded, Failed
from support.swarms import WAIT_S, one_node, until

LAST = "RuntimeError: this function always fails"


async def test_failed_service_outcome_includes_the_last_log_lines() -> None:
    async with one_node() as cluster:
        service = await cluster.services.create("web", image="failer", restart_delay=0.01)
        outcome = await service.wait_converged(timeout=WAIT_S, monitored=True, check=False)
        assert isinstance(outcome, Failed) and outcome.last_lines[-1] == LAST
        assert LAST in str(await cluster.explain(outcome.tasks[0]))


async def test_pending_replacement_explanation_includes_the_last_log_lines() -> None:
    async with one_node() as cluster:
        service = await cluster.services.create("web", image="failer", restart_delay=1000)

        async def is_replaced() -> bool:
            return len(await service.tasks()) == 2

        await until(is_replaced)
        (explanation,) = await service.explain()
        assert explanation.last_lines[-1] == LAST


async def test_timeout_error_includes_the_last_log_lines() -> None:
    async with one_node() as cluster:
        service = await cluster.services.create("web", image="failer", restart_delay=1000)

        async def is_replaced() -> bool:
            return len(await service.tasks()) == 2

        await until(is_replaced)
        with pytest.raises(DeadlineExceeded) as caught:
            await service.wait_converged(timeout=0.01)
        assert caught.value.details["last_lines"][-1] == LAST and LAST in caught.value.hint


async def test_running_replacement_explanation_includes_the_last_log_lines() -> None:
    starts = []

    async def fails_once(task) -> None:
        starts.append(task.id)
        if len(starts) == 1:
            raise RuntimeError("no database")
        await trio.sleep_forever()

    async with one_node(executor=CallableExecutor({"web": fails_once})) as cluster:
        service = await cluster.services.create("web", image="web", restart_delay=0.01)

        async def runs_again() -> bool:
            return [task.id for task in await service.running()] == starts[1:] != []

        await until(runs_again)
        (explanation,) = await service.explain()
        assert explanation.last_lines[-1] == "RuntimeError: no database"


async def test_failed_stack_outcome_includes_the_last_log_lines(tmp_path) -> None:
    file = tmp_path / "stack.yml"
    file.write_text("services: {web: {image: failer, deploy: {restart_policy: {condition: none}}}}")
    async with one_node() as cluster:
        stack = await cluster.stacks.deploy("shop", file)
        (outcome,) = (await stack.wait_converged(timeout=WAIT_S, check=False)).outcomes
        assert isinstance(outcome, Failed) and outcome.last_lines[-1] == LAST
