"""``cluster.run`` and ``cluster.call``."""

from __future__ import annotations

import math
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial

import psutil
import pytest
import trio
import trio.testing

from pyswarm import (
    CallableExecutor,
    Cluster,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    LeaseLost,
    LocalSwarm,
    RemoteError,
    SwarmError,
    TaskLost,
    Unavailable,
    blocking,
)
from support import remote_functions as remote
from support.swarms import WAIT_S, until

pytestmark = pytest.mark.long


@pytest.fixture
def cluster():
    with blocking.Cluster.init(name="here") as cluster:
        yield cluster
        assert cluster.services.list() == cluster.secrets.list() == cluster.locks.list() == []
        assert cluster.check() == []


def test_run_returns_the_exit_code_and_output(cluster) -> None:
    done = cluster.run(["sh", "-c", "echo $WORD; echo oops >&2; exit 3"], env={"WORD": "grüß"})
    assert (done.exit_code, done.stdout, done.stderr, done.node) == (3, "grüß\n", "oops\n", "here")
    assert cluster.run(["true"]).exit_code == 0
    missing = cluster.run(["no-such-program"])
    assert missing.exit_code == 127 and "no-such-program" in missing.error
    with pytest.raises(FailedPrecondition, match="No such image"):
        cluster.run(["true"], image="unknown")


@pytest.mark.parametrize(
    ("command", "options"),
    [
        ([], {}),
        (" ", {}),
        ("true | wc", {}),
        (["true"], {"replicas": 2}),
        (["true"], {"retries": -1}),
    ],
)
def test_run_refuses_invalid_arguments(cluster, command, options) -> None:
    with pytest.raises(InvalidArgument):
        cluster.run(command, **options)


async def test_a_short_job_takes_three_commits(monkeypatch) -> None:
    monkeypatch.setattr("pyswarm._core.agent.reporter.TRANSIENT_DELAY_SECONDS", 60.0)
    async with Cluster.init() as cluster:
        await cluster.wait_ready()
        before = await cluster.configs.create("before", b"x")
        assert await cluster.call(math.sqrt, 4) == 2
        after = await cluster.configs.create("after", b"x")
    assert after.version - before.version - 1 == 3


def test_resources_of_a_job_can_be_removed_as_soon_as_it_returns(cluster) -> None:
    secret = cluster.secrets.create("token", b"x")
    assert cluster.run(["true"], secrets=["token"]).exit_code == 0
    secret.remove()


async def test_closing_a_cluster_finishes_the_removal_of_its_job(tmp_path) -> None:
    async with Cluster.init(state_dir=tmp_path) as cluster:
        await cluster.run(["true"])
    async with Cluster.open(state_dir=tmp_path) as cluster:
        assert await cluster.services.list() == await cluster.locks.list() == []


@pytest.mark.long  # an Unavailable is retried for the whole timeout of a request
def test_a_job_that_is_refused_leaves_neither_a_lock_nor_its_arguments() -> None:
    def busy(spec, request):
        raise Unavailable("try again tomorrow")

    with blocking.Cluster.init(admission=[busy]) as cluster:
        with pytest.raises(Unavailable, match="tomorrow"):
            cluster.call(math.sqrt, 4)
        assert cluster.secrets.list() == cluster.locks.list() == []


def test_a_job_waits_for_a_manager_of_1_5_that_has_no_state_yet(cluster, monkeypatch) -> None:
    async def not_yet(*_) -> None:
        monkeypatch.undo()

    monkeypatch.setattr("pyswarm._api.sdk.workloads.jobs.JobRequests._start", not_yet)
    assert cluster.call(math.sqrt, 4) == 2


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reuses supervisors")
def test_jobs_share_a_supervisor_and_nothing_else(cluster) -> None:
    script = ["sh", "-c", 'echo $PPID "[$WORD]"; sleep 1000 &']
    pid, word = cluster.run(script, env={"WORD": "first"}).stdout.split()
    descriptors = os.listdir(f"/proc/{pid}/fd")
    assert (word, cluster.run(script).stdout) == ("[first]", f"{pid} []\n")
    assert os.listdir(f"/proc/{pid}/fd") == descriptors
    assert psutil.Process(int(pid)).children() == []
    os.kill(int(pid), signal.SIGKILL)
    other, _ = cluster.run(script).stdout.split()
    assert other != pid and not psutil.pid_exists(int(pid))


def test_a_call_with_plain_values_loads_no_converters(cluster) -> None:
    loaded = cluster.call("support.light_functions:loaded_modules", {"pyswarm": [1]}, strict=None)
    assert "pyswarm.runner.calls" in loaded
    assert not {"pyswarm.model", "inspect", "attrs"} & set(loaded)
    assert cluster.call("support.light_functions:class_names", 1, [2], {"a": 3}) == ["float"] * 3


def test_cancelling_a_run_ends_its_process() -> None:
    async def main() -> None:
        async with Cluster.init() as cluster:

            async def runs() -> bool:
                return any(task.pid for task in await cluster.tasks.list())

            async with trio.open_nursery() as nursery:
                nursery.start_soon(cluster.run, ["sleep", "1000"])
                await until(runs)
                (task,) = await cluster.tasks.running()
                nursery.cancel_scope.cancel()
            assert await cluster.services.list() == []
            await until(lambda: not os.path.exists(f"/proc/{task.pid}"))

    trio.run(main)


def wait_for_a_task(cluster) -> None:
    deadline = time.monotonic() + WAIT_S
    while not cluster.tasks.running():
        assert time.monotonic() < deadline
        time.sleep(0.01)


@pytest.mark.parametrize("place", ["node", "shared", "lease"])
def test_closing_the_cluster_removes_the_jobs_of_calls_in_progress(tmp_path, place) -> None:
    cluster = blocking.Cluster.open_or_init(tmp_path, shared=place == "shared").start()

    def call():
        if place != "lease":
            return cluster.call("time:sleep", 1000)
        with cluster.lock("outer") as lease:
            return lease.cluster.call("time:sleep", 1000)

    with ThreadPoolExecutor() as pool:
        try:
            result = pool.submit(call)
            wait_for_a_task(cluster)
        finally:
            cluster.close()
        assert isinstance(error := result.exception(), LeaseLost)
        assert place == "lease" or error.details["outcome"] == "unknown"
    with blocking.Cluster.open(tmp_path) as reopened:
        assert reopened.services.list() == reopened.secrets.list() == []


def test_a_call_ends_with_the_lease_that_started_it(cluster) -> None:
    with ThreadPoolExecutor() as pool:
        with cluster.lock("outer") as lease:
            result = pool.submit(lease.cluster.call, "time:sleep", WAIT_S)
            wait_for_a_task(cluster)
        assert cluster.services.list() == []
        with pytest.raises(LeaseLost, match="abandoned, because lock outer"):
            result.result()


def test_closing_a_daemons_client_removes_its_jobs(tmp_path) -> None:
    with blocking.Cluster.open_or_init(tmp_path, shared=True) as cluster:
        url = f"unix://{tmp_path}/control.sock"
        with ThreadPoolExecutor() as pool, blocking.Daemon.connect(url) as daemon:
            result = pool.submit(daemon.cluster.run, ["sleep", "1000"])
            wait_for_a_task(cluster)
        assert isinstance(result.exception(), LeaseLost)
        assert cluster.services.list() == []


def test_call_converts_values_by_their_hints(cluster) -> None:
    placed = datetime(2026, 1, 2, tzinfo=UTC)
    order = remote.Order({1: Decimal("0.10")}, placed, frozenset({"new"}))
    doubled = remote.Order({1: Decimal("0.20")}, placed, frozenset({"new"}))
    assert cluster.call(remote.double, order, note=b"\xff") == (doubled, b"\xff" * 100_000, 2**100)


def test_call_runs_async_functions_in_their_own_loop(cluster) -> None:
    assert cluster.call(remote.with_asyncio, {1: (b"a", {2})}) == {1: (b"a", {2})}
    assert cluster.call.options(reserve_cpu=0.1)(
        "support.remote_functions:with_trio", value=[1]
    ) == [1]


def test_a_forked_child_of_the_function_sends_no_result(cluster) -> None:
    assert cluster.call(remote.fork_twice) == [3, 0]


def test_call_reports_the_remote_exception(cluster) -> None:
    with pytest.raises(RemoteError) as caught:
        cluster.call(remote.fail, "key")
    error = caught.value
    assert (error.remote_type, error.remote_message) == ("KeyError", "'key'")
    assert "raise KeyError(key)" in error.remote_traceback
    with pytest.raises(RemoteError, match=r"on node here .* No module named 'absent'"):
        cluster.call("absent.reports:total")


def test_call_reports_results_that_cannot_be_returned(cluster) -> None:
    assert len(cluster.call(remote.zeros, 8_000_000)) == 8_000_000
    with pytest.raises(RemoteError, match="Mute") as caught:
        cluster.call(remote.fail_oddly)
    assert r"caf\udce9" in caught.value.remote_traceback
    with pytest.raises(RemoteError, match="above the limit"):
        cluster.call(remote.zeros, 9_000_000)
    with pytest.raises(RemoteError, match="a module is not plain data"):
        cluster.call(remote.opaque)
    with pytest.raises(RemoteError, match=r"without a result: .*\(7\)") as caught:
        cluster.call(remote.crash)
    assert "last words" in caught.value.remote_traceback


@pytest.mark.parametrize(
    ("function", "args", "reason"),
    [
        (lambda: 1, (), "lambda"),
        ("__main__:work", (), "__main__"),
        ("app:retry.<locals>.wrapper", (), "functools.wraps"),
        ("no name", (), "module:name"),
        (partial(math.sqrt, 4), (), "expected a function"),
        (remote.Order({}, datetime.min).__eq__, (1,), "cannot import"),
        (remote.fail, (), "missing a required argument"),
        (remote.fail, (1,), "expected str, not int"),
        (remote.with_trio, (object(),), "not plain data"),
        (remote.with_trio, (bytes(200_000),), "too many bytes"),
    ],
    ids=range(10),
)
def test_call_rejects_functions_that_a_node_cannot_run(cluster, function, args, reason) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        cluster.call(function, *args)


def in_virtual_swarm(scenario, managers=1) -> None:
    """Run ``scenario(swarm, starts)``. The image ``slow`` notes its node and takes 10 s."""
    starts: list[str] = []

    async def slow(task) -> None:
        starts.append(task.hostname)
        await trio.sleep(10)
        task.log("done")

    async def main() -> None:
        executor = lambda name: CallableExecutor({"slow": slow}, cpus=1, own_thread=False)  # noqa: E731
        async with LocalSwarm(managers, 2, executor=executor) as swarm:
            await scenario(swarm, starts)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def crash_when_started(swarm, starts, node=None) -> None:
    await until(lambda: bool(starts))
    await swarm.crash(node or starts[0])


ON_WORKERS = {"image": "slow", "constraints": ["node.role==worker"]}


@pytest.mark.parametrize("retries", [0, 1])
def test_a_job_is_repeated_on_another_node_only_if_asked(retries) -> None:
    async def scenario(swarm, starts) -> None:
        cluster = swarm["node-1"]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(crash_when_started, swarm, starts)
            if retries:
                done = await cluster.run(["work"], retries=1, **ON_WORKERS)
                assert (done.stdout, done.node) == ("done\n", starts[1])
            else:
                with pytest.raises(TaskLost, match="node is down"):
                    await cluster.run(["work"], **ON_WORKERS)
        assert len(starts) == len(set(starts)) == 1 + retries
        assert await cluster.services.list() == []

    in_virtual_swarm(scenario)


def test_a_preempted_run_names_the_service_that_preempted_it() -> None:
    async def scenario(swarm, starts) -> None:
        cluster = swarm["node-1"]
        needs = {"image": "slow", "constraints": ["node.hostname==node-2"], "reserve_cpu": 1}

        async def preempt() -> None:
            await until(lambda: bool(starts))
            await cluster.services.create("urgent", priority=5, **needs)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(preempt)
            with pytest.raises(TaskLost, match="preempted by urgent"):
                await cluster.run(["work"], **needs)

    in_virtual_swarm(scenario)


def test_later_options_can_turn_retries_off() -> None:
    async def scenario(swarm, starts) -> None:
        call = swarm["node-1"].call.options(retries=2, **ON_WORKERS).options(retries=0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(crash_when_started, swarm, starts)
            with pytest.raises(TaskLost):
                await call("os:getpid")

    in_virtual_swarm(scenario)


def test_the_job_of_a_dead_caller_is_removed(monkeypatch) -> None:
    monkeypatch.setattr("pyswarm._api.sdk.workloads.jobs.LEASE_S", 2.0)

    async def scenario(swarm, starts) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(crash_when_started, swarm, starts, "node-2")
            with pytest.raises(SwarmError):
                await swarm["node-2"].run(["work"], **ON_WORKERS)
        survivor = swarm["node-1"]

        async def is_clean() -> bool:
            return await survivor.services.list() == await survivor.tasks.list() == []

        assert not await is_clean()
        await until(is_clean)

    in_virtual_swarm(scenario, managers=3)


def test_a_timeout_says_what_the_job_waited_for() -> None:
    async def scenario(swarm, starts) -> None:
        with pytest.raises(DeadlineExceeded, match="insufficient resources"):
            await swarm["node-1"].run(["work"], image="slow", reserve_cpu=64, timeout=5)
        assert await swarm["node-1"].services.list() == []

    in_virtual_swarm(scenario)


FLOOD = """
import sys
print("the answer", flush=True)
for number in range(int(sys.argv[1])):
    print(f"{number:099999}", file=sys.stderr)
"""


def test_a_short_stream_arrives_whole_beside_one_that_is_truncated(cluster) -> None:
    done = cluster.run([sys.executable, "-c", FLOOD, "450"])
    assert (done.stdout, done.stdout_truncated) == ("the answer\n", False)
    assert [int(line[-3:]) for line in done.stderr_tail.splitlines()] == list(range(450 - 167, 450))
    assert done.stderr_truncated


@pytest.mark.parametrize(("lines", "is_cut"), [(0, False), (50, True)])
def test_a_result_says_whether_its_own_log_limit_was_reached(cluster, lines, is_cut) -> None:
    limits = {"max-size": "1m", "max-file": "2"}
    done = cluster.run([sys.executable, "-c", FLOOD, str(lines)], log_options=limits)
    assert (done.stdout_tail, done.stdout_truncated) == ("" if is_cut else "the answer\n", is_cut)


async def test_a_function_task_keeps_more_output_for_run_than_for_logs() -> None:
    async def talk(task) -> None:
        task.log("the answer")
        task.log("noise\n" * 12_000, "stderr")

    async with Cluster.init(executor=CallableExecutor({"talk": talk})) as cluster:
        done = await cluster.run(["talk"], image="talk")
    assert (done.stdout, done.stderr) == ("the answer\n", "noise\n" * 12_000)
    assert not done.stdout_truncated and not done.stderr_truncated
