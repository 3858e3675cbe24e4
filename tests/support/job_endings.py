"""Functions that end a job's task in each way, and the checks that every executor must pass."""

import asyncio
import os
import signal
import sys
import time

import trio


def count(task):
    return int(task.task.service_labels["count"])


def generates(task):
    yield


def exits_with_256(task):
    sys.exit(256)


def too_large(task):
    return "x" * 2000


def fail(task):
    raise KeyError("hunter2")


def _signal_first_attempt(task) -> bool:
    """Send the signal from outside the node, as systemd does. Return whether this is a repeat."""
    is_repeat = task.task.origin.name != "CREATED"
    if not is_repeat:
        os.kill(os.getpid(), signal.SIGTERM)
    return is_repeat


def returns_when_told(task):
    task.wait_stop(0)
    return "whole" if _signal_first_attempt(task) or not task.wait_stop(60) else "half"


def exits_when_told(task):
    if returns_when_told(task) == "half":
        sys.exit(0)
    return "whole"


def catches_the_exit(task):
    try:
        if not _signal_first_attempt(task):
            time.sleep(60)
    except SystemExit:
        return "half"
    return "whole"


async def catches_the_cancellation(task):
    try:
        if not _signal_first_attempt(task):
            await asyncio.sleep(60)
    except asyncio.CancelledError:
        return "half"
    return "whole"


async def catches_trios_cancellation(task):
    try:
        if not _signal_first_attempt(task):
            await trio.sleep(60)
    except trio.Cancelled:
        return "half"
    return "whole"


def finishes_unaware(task):
    task.wait_stop(0)
    _signal_first_attempt(task)
    return "whole"


def finishes_during_its_grace(task):
    task.wait_stop(0)
    read, write = os.pipe()
    os.set_blocking(write, False)
    signal.set_wakeup_fd(write)
    print("under way")
    os.read(read, 1)
    return "whole" if "pyswarm.result-limit" in task.task.service_labels else None


STOPPED = (
    returns_when_told,
    exits_when_told,
    catches_the_exit,
    catches_the_cancellation,
    catches_trios_cancellation,
)


async def _ended(cluster, function, **options):
    """Run a job, and return its outcome, results and tasks."""
    job = await cluster.services.create(
        "job", function=function, mode="replicated-job", restart_delay=0.01, **options
    )
    outcome = await job.wait_converged(timeout=120, check=False)
    results = await job.results() if "result_limit" in options else None
    tasks = sorted(await job.tasks(), key=lambda task: task.value.created_at)
    await job.remove(wait=True, timeout=120)
    return outcome, results, tasks


async def check_returns_are_final(cluster, **options) -> None:
    """Check that only an exception or a listed number repeats a function."""
    options["restart_max_attempts"] = 1
    for number, listed, codes in [
        (42, None, [42]),
        (256, None, [1]),
        (75, [75], [75, 75]),
        (256 + 75, [75], [75]),
    ]:
        more = {"labels": {"count": str(number)}, "retry_exit_codes": listed}
        outcome, _, tasks = await _ended(cluster, count, **more, **options)
        assert [task.exit_code for task in tasks] == codes, number
        assert ("result_limit" in outcome.reason) == (len(codes) == 1)
    outcome, _, tasks = await _ended(cluster, too_large, result_limit="1k", **options)
    assert len(tasks) == 1 and "result_limit is 1024" in outcome.reason
    outcome, _, tasks = await _ended(cluster, generates, **options)
    assert len(tasks) == 1 and "is a generator" in outcome.reason
    _, _, tasks = await _ended(cluster, exits_with_256, **options)
    assert [task.state.name for task in tasks] == ["FAILED"] * 2
    outcome, _, tasks = await _ended(cluster, fail, **options)
    assert [task.err for task in tasks] == ["task: non-zero exit (1): KeyError"] * 2
    assert "KeyError: 'hunter2'" in outcome.last_lines


async def check_stops_are_repeated(cluster, functions=STOPPED, **options) -> None:
    """Check that a function is repeated exactly if it has seen its stop signal."""
    options |= {"result_limit": "1k", "retry_exit_codes": []}
    for function in (*functions, finishes_unaware):
        _, results, tasks = await _ended(cluster, function, **options)
        codes = [0] if function is finishes_unaware else [143, 0]
        assert (results, [task.exit_code for task in tasks]) == ({0: "whole"}, codes), function
