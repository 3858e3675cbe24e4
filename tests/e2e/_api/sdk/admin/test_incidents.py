"""The managers' logs alone show the cause, the start and the end of an incident."""

import logging
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from pyswarm import Problem
from pyswarm._api.sdk.backends.local.incidents import Incidents
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.computes


async def idle(*arguments):
    await trio.sleep_forever()


async def crash(task):
    return 3


@asynccontextmanager
async def logging_swarm(caplog, managers=1, workers=0):
    caplog.set_level(logging.INFO, "pyswarm")
    images = {"idle": idle, "crash": crash}
    async with LocalSwarm(managers, workers, images=images, virtual_time=True) as swarm:
        yield swarm, swarm["node-1"]


def story(caplog, code):
    """Return the subject and the reason of the only incident of a kind, which must be over."""
    began, ended = [
        record
        for record in caplog.records
        if getattr(record, "node", "") == "node-1" and record.fields.get("code") == code
    ]
    assert (began.event, ended.event) == ("problem.began", "problem.ended")
    assert ended.fields["subject"] == began.fields["subject"]
    return began.fields["subject"], began.fields["reason"]


async def test_a_dead_worker_is_logged_by_name(caplog):
    async with logging_swarm(caplog, 1, 1) as (swarm, _):
        await swarm.crash("node-2")
        await swarm.advance(20)
        await swarm.restart("node-2")
        await swarm.advance(10)
    assert story(caplog, "node-down")[0] == "node node-2"


@pytest.mark.long
async def test_a_crash_loop_is_one_incident(caplog):
    async with logging_swarm(caplog) as (swarm, cluster):
        web = await cluster.services.create("web", image="crash")
        await swarm.advance(200)
        await web.update(image="idle")
        await swarm.advance(60)
    subject, reason = story(caplog, "service")
    assert (subject, "exit code 3" in reason) == ("web", True)


@pytest.mark.long
async def test_a_lost_quorum_is_logged(caplog):
    async with logging_swarm(caplog, 2) as (swarm, _):
        await swarm.crash("node-2")
        await swarm.advance(30)
        await swarm.restart("node-2")
        await swarm.advance(20)
    assert "1 of 2 voters" in story(caplog, "quorum-lost")[1]


@pytest.mark.long
async def test_a_run_that_blocks_its_schedule_is_a_warning(caplog):
    async with logging_swarm(caplog) as (swarm, cluster):
        job = await cluster.services.create("dump", image="idle", schedule="* * * * *")
        await swarm.advance(60)
        assert (await cluster.health()).problems == ()
        await swarm.advance(130)
        (problem,) = (await cluster.health()).problems
        assert (problem.code, problem.severity) == ("job-overrun", "warning")
        await job.update(overlap="replace")
        await swarm.advance(70)
    assert story(caplog, "job-overrun")[0] == "dump"


@pytest.mark.long
async def test_a_brokers_outage_gets_one_traceback_for_each_function_and_then_counts(caplog):
    is_down = True

    async def consume(*arguments):
        if is_down:
            raise ConnectionError(f"no broker at {trio.current_time()}")
        await idle()

    async with logging_swarm(caplog, 3) as (swarm, _), AsyncExitStack() as stack:
        for cluster in swarm.managers:
            await stack.enter_async_context(cluster.partitions("payments", 12, consume))
        await swarm.advance(240)
        is_down = False
        await swarm.advance(150)
    assert "no broker" in story(caplog, "work-failing")[1]
    assert (caplog.text.count("Traceback"), " count=" in caplog.text) == (3, True)
    assert len(caplog.text.splitlines()) < 100


@pytest.mark.long
async def test_deployments_in_a_healthy_swarm_log_nothing(caplog):
    async with logging_swarm(caplog, 3, 1) as (swarm, cluster):
        await swarm.advance(5)
        caplog.clear()
        web = await cluster.services.create("web", image="idle", replicas=4, update_delay=5)
        await swarm.advance(10)
        await web.update(force=True)
        await swarm.advance(40)
        assert caplog.text == ""


@pytest.mark.long
async def test_checking_a_quiet_swarm_takes_the_same_work_at_any_size(caplog):
    async def lines_of_a_check(size):
        async with logging_swarm(caplog, 1, size) as (swarm, cluster):
            await cluster.services.create("web", image="idle", replicas=size)
            await swarm.advance(10)
            lines, outer = [], sys.gettrace()

            def trace(frame, event, argument):
                # Only managers run these. Each worker also checks itself.
                names = ("managers_of", "service_ids", "node_problem", "examine_service")
                if frame.f_code.co_name in names:
                    lines.append(event)
                    return trace
                return None

            sys.settrace(trace)
            try:
                await swarm.advance(10)
            finally:
                sys.settrace(outer)
        return len(lines)

    assert 0 < await lines_of_a_check(1) == await lines_of_a_check(8)


def events_of(*assessments):
    incidents = Incidents()
    return [one for step, now in enumerate(assessments) for one in incidents.update(2 * step, now)]


def test_the_loss_of_many_nodes_takes_one_line_and_so_does_their_return():
    down = [Problem("node-down", "error", "it is down", f"node n{index}") for index in range(300)]
    events = events_of(*[down] * 5, *[[]] * 5)
    assert [(name, fields["count"]) for name, _, fields in events] == [
        ("problem.began", 300),
        ("problem.ended", 300),
    ]


def test_a_brief_problem_is_not_logged():
    assert events_of(*[[Problem("no-leader", "error", "an election")]] * 2, *[[]] * 5) == []


def test_a_warning_is_logged_again_when_it_becomes_an_error():
    warning, error = ([Problem("state-quota", level, level)] for level in ("warning", "error"))
    events = events_of(*[warning] * 4, error, warning, [], error)
    assert [fields["severity"] for _, _, fields in events] == ["warning", "error"]


@pytest.mark.long
async def test_a_busy_job_queue_is_one_incident(caplog):
    async with logging_swarm(caplog) as (swarm, cluster):
        for number in range(6):
            await cluster.services.create(
                f"job{number}", image="idle", mode="replicated-job", reserve_cpu=1000
            )
            await swarm.advance(3)
        for job in await cluster.services.list():
            await job.remove()
            await swarm.advance(3)
        await swarm.advance(10)
    subject, reason = story(caplog, "service")
    assert (subject, "job0: 0 of 1 tasks run" in reason) == ("the job queue", True)
