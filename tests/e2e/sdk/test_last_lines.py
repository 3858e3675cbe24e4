"""Outcomes and explanations show what a failed task wrote last."""

from __future__ import annotations

from pyswarm import Failed
from swarms import WAIT_S, one_node, until

LAST = "RuntimeError: this function always fails"


async def test_the_outcome_of_a_service_that_keeps_failing() -> None:
    async with one_node() as cluster:
        service = await cluster.services.create("web", image="failer", restart_delay=0.01)
        outcome = await service.wait_converged(timeout=WAIT_S, monitored=True)
        assert isinstance(outcome, Failed) and outcome.last_lines[-1] == LAST
        assert LAST in str(await cluster.explain(outcome.tasks[0]))


async def test_the_explanation_of_a_task_that_waits_to_replace_a_failed_one() -> None:
    async with one_node() as cluster:
        service = await cluster.services.create("web", image="failer", restart_delay=1000)

        async def is_replaced() -> bool:
            return len(await service.tasks()) == 2

        await until(is_replaced)
        (explanation,) = await service.explain()
        assert explanation.last_lines[-1] == LAST
