"""Live restore: tasks survive their node's process, and the next node adopts them."""

from __future__ import annotations

import logging
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import click
import pytest
import trio

from pyswarm import Cluster, FailedPrecondition, InvalidArgument, ProcessExecutor
from pyswarm._api.daemon import HostConfig, open_host
from pyswarm._core.docker_api.host_operations import HostState, InitSwarm
from pyswarm._io.host.private_paths import hide_from_tasks
from pyswarm._io.host.process_table import descendants, is_alive, kill_rest
from pyswarm._runtime.node_disk import Disk
from pyswarm.cli.daemon import executor_maker
from pyswarm.executors import Command, TaskFailed, TaskFile, TaskGone, task_context
from pyswarm.executors.process import executor as process_executor
from pyswarm.model import ContainerSpec, Mount, SwarmSpec, Task, TaskSpec, TaskState
from pyswarm.storage import MemoryDirectory
from pyswarm.testing.executors import Bench, ShellBehaviours
from support.swarms import WAIT_S, until

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="live restore needs Linux"),
]

SHELL = ShellBehaviours()
SECRET = TaskFile("secret", "key", "/run/secrets/key", b"hunter2")
SLEEP = ["sleep", "300"]


@pytest.fixture(autouse=True)
def _stop_survivors(tmp_path: Path) -> Iterator[None]:
    """Stop the tasks that a failed test has left running."""

    async def stop(path: Path) -> None:
        async with ProcessExecutor(path, live_restore=True) as executor:
            await executor.take_up("", (), is_lasting=False)

    yield
    for live in tmp_path.rglob("tasks.live"):
        trio.run(stop, live.parent)


def node(path: Path, **options: bool):
    return Cluster.open_or_init(path, executor=ProcessExecutor(live_restore=True), **options)


@asynccontextmanager
async def bench_at(path: Path) -> AsyncIterator[Bench]:
    async with ProcessExecutor(path, live_restore=True) as executor:
        yield Bench(executor, SHELL)


async def output(executor: ProcessExecutor, task_id: str, script: str) -> str:
    execution = await executor.execute(task_id, Command(argv=("sh", "-c", script), stdout=True))
    said = b""
    while (part := await execution.read()) is not None:
        said += part[1]
    execution.close()
    return said.decode()


def context_of(task_id: str, container: ContainerSpec, *files: TaskFile):
    task = Task(task_id, "s1", TaskSpec(container))
    return task_context(task, hostname="here", files={file.path: file for file in files})


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


# -- the executor


async def test_secrets_volumes_and_isolation_survive_a_restore(tmp_path: Path) -> None:
    path = tmp_path / "api.sock"
    container = ContainerSpec("host", command=tuple(SLEEP), mounts=(Mount(target="/data"),))
    show = 'cat "$PYSWARM_SECRETS_DIR/key" "$PYSWARM_MOUNT_1/file"'
    with hide_from_tasks(path):
        with socket.create_server(str(path), family=socket.AF_UNIX):
            async with bench_at(tmp_path / "state") as bench:
                old = await bench.start(container, files=(SECRET,))
                await output(bench.executor, old, 'printf kept > "$PYSWARM_MOUNT_1/file"')
        path.unlink()
        await ProcessExecutor().aclose()  # an unrelated node removes what nobody has locked
        with socket.create_server(str(path), family=socket.AF_UNIX):
            async with bench_at(tmp_path / "state") as bench:
                executor = bench.executor
                assert await output(executor, old, show) == "hunter2kept"
                assert len(executor.volumes_in_use) == 1

                await executor.prepare(context_of("new", SHELL.shell("sleep 300"), SECRET))
                await executor.start("new")
                secrets = (await output(executor, "new", 'echo "$PYSWARM_SECRETS_DIR"')).strip()
                assert "hunter2" not in await output(executor, old, f"cat {secrets}/key")

                async def is_hidden() -> bool:
                    return not await output(executor, old, f"test -S {path} && echo visible")

                await until(is_hidden)
                await executor.take_up("", (), is_lasting=False)
    assert not Path(secrets).parents[1].exists()
    assert list((tmp_path / "state").glob("*/*")) == []


async def test_a_task_whose_supervisor_was_killed_is_gone(tmp_path: Path) -> None:
    """Only a supervisor that answers proves that a task runs, whoever has its pid by now."""
    async with bench_at(tmp_path) as bench:
        task_id = await bench.start(SHELL.shell("setsid sleep 300 & sleep 300"))
        pid = (await bench.executor.start(task_id)).pid
        await until(lambda: bool(descendants(pid)))
    orphans = descendants(pid)
    os.kill(parent_of(pid), signal.SIGKILL)
    await until(lambda: not is_alive(pid))
    async with bench_at(tmp_path) as bench:
        with pytest.raises(TaskGone) as raised:
            await bench.executor.start(task_id)
        assert "started" not in raised.value.details
        assert not any(map(is_alive, orphans))


async def test_a_failed_start_is_reported_again(tmp_path: Path) -> None:
    for _ in range(2):
        async with bench_at(tmp_path) as bench:
            if not bench.executor.adopted:
                await bench.executor.prepare(
                    context_of("t", ContainerSpec("host", command=("x-",)))
                )
            with pytest.raises(TaskFailed, match='"x-": executable file not found') as raised:
                await bench.executor.start("t")
            assert raised.value.exit_code == 127


async def test_a_directory_in_use_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process_executor, "LOCK_S", 0.1)
    second = ProcessExecutor(tmp_path, live_restore=True)
    async with bench_at(tmp_path):
        with pytest.raises(FailedPrecondition, match="another executor is using"):
            await second.take_up("", (), is_lasting=True)
    await second.aclose()


# -- nodes


@pytest.mark.parametrize("state_dir", [None, MemoryDirectory()])
async def test_a_node_that_cannot_restart_is_refused(state_dir, tmp_path: Path) -> None:
    executor = ProcessExecutor(tmp_path, live_restore=True)
    with pytest.raises(InvalidArgument, match="live_restore=True needs a node that can restart"):
        async with Cluster.init(state_dir=state_dir, executor=executor):
            pass


async def test_exit_codes_survive_a_clean_stop_and_leaving_stops_the_rest(tmp_path: Path) -> None:
    state, go = tmp_path / "state", tmp_path / "go"
    script = f"echo before; until test -e {go}; do sleep 0.05; done; echo away; exit 7"
    with trio.fail_after(WAIT_S):
        async with node(state) as cluster:
            create = cluster.services.create
            check = {"test": ["CMD", "true"], "interval": "50ms", "retries": 100}
            stays = await create("stays", command=SLEEP, healthcheck=check)
            ends = await create("ends", command=["sh", "-c", script], restart_condition="none")
            [staying], [ending] = [(await one.wait_converged()).tasks for one in (stays, ends)]
        go.touch()
        await until(lambda: not is_alive(ending.status.pid))

        async with node(state) as cluster:

            async def has_failed() -> bool:
                return (await cluster.tasks.get(ending.id)).state is TaskState.FAILED

            await until(has_failed)
            ended = await cluster.tasks.get(ending.id)
            assert ended.exit_code == 7
            assert [line.data async for line in ended.logs()] == [b"before", b"away"]
            [task] = await cluster.tasks.list(service="stays")
            assert (task.id, task.state) == (staying.id, TaskState.RUNNING)
            assert is_alive(staying.status.pid)
            await cluster.leave(force=True)
            assert not is_alive(staying.status.pid)
    assert list(state.glob("tasks/tasks*/*")) == []


async def test_a_node_that_dies_around_a_start_runs_each_task_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has not saved the first task, which runs, and has not yet started the second."""
    state, runs = tmp_path / "state", tmp_path / "runs"
    command = ["sh", "-c", f"echo $PYSWARM_SERVICE_NAME >> {runs}; exec sleep 300"]
    starting = trio.Event()

    async def hang(*_: object) -> None:
        starting.set()
        await trio.sleep_forever()

    with trio.fail_after(WAIT_S):
        async with node(state) as cluster:
            with monkeypatch.context() as patch:
                patch.setattr(Disk, "save_task", lambda *_: None)
                await (await cluster.services.create("unsaved", command=command)).wait_converged()
            with monkeypatch.context() as patch:
                patch.setattr(ProcessExecutor, "start", hang)
                await cluster.services.create("unstarted", command=command)
                await starting.wait()
            await cluster.crash()
        async with node(state) as cluster:
            await (await cluster.services.get("unstarted")).wait_converged()
            await until(lambda: "unstarted" in runs.read_text())
            assert [one.state for one in await cluster.tasks.list()] == [TaskState.RUNNING] * 2
            await cluster.leave(force=True)
    assert sorted(runs.read_text().split()) == ["unsaved", "unstarted"]


async def test_tasks_that_the_swarm_does_not_assign_are_removed(tmp_path: Path) -> None:
    async with bench_at(tmp_path / "tasks") as bench:
        pid = (await bench.executor.start(await bench.start(SHELL.shell("sleep 300")))).pid
    async with Cluster.init(
        state_dir=tmp_path / "new", executor=ProcessExecutor(tmp_path / "tasks", live_restore=True)
    ):
        await until(lambda: not is_alive(pid))


async def test_a_node_without_live_restore_replaces_the_survivors(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with trio.fail_after(WAIT_S), caplog.at_level(logging.WARNING):
        async with node(tmp_path) as cluster:
            service = await cluster.services.create("web", command=SLEEP)
            [old] = (await service.wait_converged()).tasks
        async with Cluster.open(tmp_path) as cluster:
            assert not is_alive(old.status.pid)

            async def is_reported() -> bool:
                return (await cluster.tasks.get(old.id)).err == "node restarted"

            await until(is_reported)
    assert "live restore is off" in caplog.text


# -- daemons


async def test_a_locked_daemon_stops_the_survivors_when_it_leaves(tmp_path: Path) -> None:
    make = executor_maker(tmp_path, (), {}, live_restore=True)
    config = HostConfig(state_dir=tmp_path, executor=make)
    with trio.fail_after(WAIT_S):
        async with open_host(config) as host:
            await host.init(InitSwarm(listen_addr="127.0.0.2:0", spec=SwarmSpec(autolock=True)))
            service = await Cluster(host.member()).services.create("web", command=SLEEP)
            [task] = (await service.wait_converged()).tasks
        async with open_host(config) as host:
            assert host.state().state is HostState.LOCKED
            assert is_alive(task.status.pid)
            await host.leave(force=True)
            assert not is_alive(task.status.pid)


def test_a_daemon_with_an_engine_refuses_the_option(tmp_path: Path) -> None:
    with pytest.raises(click.UsageError, match="cannot be used with --engine"):
        executor_maker(tmp_path, (), {}, f"unix://{tmp_path}/e.sock", live_restore=True)


# -- applications

APPLICATION = """
import os, signal, sys, trio
from pyswarm import Cluster, ProcessExecutor

COUNT = "n=0; while test $n -lt 20000; do n=$((n + 1)); echo $n; sleep 0.02; done"

async def main(state, runs, shared):
    executor = ProcessExecutor(live_restore=True)
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with Cluster.open_or_init(state, executor=executor, shared=bool(shared)) as cluster:
            service = await cluster.services.apply("count", command=["sh", "-c", COUNT], replicas=3)
            await service.wait_converged()
            print("ready", flush=True)
            async with trio.open_nursery() as nursery:
                for _ in range(0 if shared else 4):
                    nursery.start_soon(run_jobs, cluster, runs)
                await anext(signals)
                nursery.cancel_scope.cancel()

async def run_jobs(cluster, runs):
    command = ["sh", "-c", f"echo $PYSWARM_TASK_ID >> {runs}; sleep 0.05"]
    while True:
        name = "job-" + os.urandom(4).hex()
        job = await cluster.services.create(name, command=command, mode="replicated-job")
        await job.wait_converged()

trio.run(main, *sys.argv[1:])
"""


@contextmanager
def application(path: Path, *, shared: bool = False) -> Iterator[subprocess.Popen[bytes]]:
    words = [str(path / "state"), str(path / "runs"), "yes" * shared]
    with subprocess.Popen(
        [sys.executable, "-c", APPLICATION, *words], stdout=subprocess.PIPE
    ) as app:
        try:
            assert app.stdout.readline() == b"ready\n"
            yield app
        finally:
            app.kill()


async def check_counters(cluster: Cluster) -> None:
    """Check that the first tasks still run, and that their logs continue without a gap."""
    tasks = await cluster.tasks.list(service="count")
    assert [task.state for task in tasks] == [TaskState.RUNNING] * 3
    for task in tasks:
        assert f"PYSWARM_TASK_ID={task.id}" in Path(f"/proc/{task.status.pid}/environ").read_text()
        known = len([line async for line in task.logs()])
        async with task.logs(follow=True) as lines:
            numbers = [int((await anext(lines)).data) for _ in range(known + 3)]
        assert numbers == list(range(1, known + 4))


@pytest.mark.parametrize(
    "signals",
    [
        pytest.param([signal.SIGKILL], id="once"),
        pytest.param([signal.SIGTERM, signal.SIGKILL] * 2, id="often", marks=pytest.mark.release),
    ],
)
async def test_restarts_under_load_restart_no_task(tmp_path: Path, signals: list[int]) -> None:
    (runs := tmp_path / "runs").touch()
    with trio.fail_after(WAIT_S):
        for number in signals:
            with application(tmp_path) as app:
                goal = len(runs.read_text().split()) + 10
                await until(lambda goal=goal: len(runs.read_text().split()) >= goal)
                app.send_signal(number)
                assert await trio.to_thread.run_sync(app.wait) in (0, -signal.SIGKILL)
        async with node(tmp_path / "state") as cluster:
            for service in await cluster.services.list():
                await service.wait_converged()
            await check_counters(cluster)
            jobs = [one for one in await cluster.tasks.list() if one.service_name != "count"]
            assert {(job.state, job.err) for job in jobs} == {(TaskState.COMPLETE, "")}
            assert sorted(runs.read_text().split()) == sorted(job.id for job in jobs)
            await cluster.leave(force=True)


async def test_a_job_continues_when_another_process_takes_over(tmp_path: Path) -> None:
    began, go = tmp_path / "began", tmp_path / "go"
    script = f"echo one; touch {began}; until test -e {go}; do sleep 0.05; done; echo two"

    async def kill_owner() -> None:
        await until(began.exists)
        owner.kill()
        await trio.to_thread.run_sync(owner.wait)
        go.touch()

    with trio.fail_after(WAIT_S), application(tmp_path, shared=True) as owner:
        async with node(tmp_path / "state", shared=True) as cluster:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(kill_owner)
                done = await cluster.run(["sh", "-c", script])
            assert (done.exit_code, done.stdout) == (0, "one\ntwo\n")
            await check_counters(cluster)
            await cluster.leave(force=True)


async def test_a_task_is_stopped_once_its_state_directory_is_gone(tmp_path: Path) -> None:
    async def leave_running(name: str) -> int:
        script = f"trap 'touch {tmp_path}/{name}.asked' USR1; while :; do sleep 0.1; done"
        async with node(tmp_path / name) as cluster:
            service = await cluster.services.create(
                "web", command=["sh", "-c", script], stop_signal="SIGUSR1", stop_grace_period=1
            )
            [task] = (await service.wait_converged(timeout=WAIT_S)).tasks
        return task.pid

    kept, deleted, replaced = [await leave_running(x) for x in ("kept", "deleted", "replaced")]
    shutil.rmtree(tmp_path / "deleted")
    (tmp_path / "replaced").rename(tmp_path / "old")
    async with node(tmp_path / "replaced"):
        await until(lambda: not is_alive(deleted) and not is_alive(replaced))
    assert is_alive(kept)
    assert sorted(one.stem for one in tmp_path.glob("*.asked")) == ["deleted", "replaced"]


def test_a_killed_process_is_awaited_after_it_has_lost_its_environment() -> None:
    """The kernel needs a while to free a large process, which has no mark meanwhile."""
    program = "memory = b'1' * (200 << 20); print(flush=True); input()"
    mark, pipe = os.urandom(8).hex(), subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-c", program], env={"MARK": mark}, stdin=pipe, stdout=pipe
    ) as process:
        process.stdout.readline()
        kill_rest(-1, f"MARK={mark}")
        assert not is_alive(process.pid)
