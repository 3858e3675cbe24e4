"""The process executor: child processes, start failures, signals, users, limits and logs."""

from __future__ import annotations

import os
import signal
import stat
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import attrs
import psutil
import pytest
import trio

from pyswarm._core.agent import Executor, TaskFailed, TaskFile, TaskRejected
from pyswarm._io.host.process_table import is_alive
from pyswarm._io.host.signals import stop_signal
from pyswarm._io.host.temporary import sweep
from pyswarm.executors import Image
from pyswarm.executors.credentials import User
from pyswarm.executors.directories import Directories
from pyswarm.executors.images import NOT_A_CONTAINER
from pyswarm.executors.process.executor import ProcessExecutor
from pyswarm.model.resources import GenericResource
from pyswarm.model.specs import ContainerSpec, LogDriver, Privileges, Ulimit
from pyswarm.testing.executors import Bench, ShellBehaviours

pytestmark = pytest.mark.long

AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root may become another user")
SHELL = ShellBehaviours()


@asynccontextmanager
async def open_bench(**options: object) -> AsyncIterator[Bench]:
    async with ProcessExecutor(**options) as executor:  # type: ignore[arg-type]
        assert isinstance(executor, Executor)
        yield Bench(executor, SHELL)


async def first_line(bench: Bench, id: str) -> str:
    async with aclosing(bench.executor.logs(id, follow=True)) as lines:
        async for line in lines:
            return line.data.decode()
    raise AssertionError("it printed nothing")


async def until(what: Callable[[], bool]) -> None:
    """Poll for a condition outside this process."""
    while not what():  # noqa: ASYNC110
        await trio.sleep(0.002)


# A shell with a child that ignores signals, in a session of its own, with a child of its own.
FAMILY = (
    "setsid sh -c 'trap \"\" TERM HUP INT; sleep 1000 & echo $$ $!; wait' & "
    "trap 'exit 0' TERM; wait; sleep 1000"
)


async def family(bench: Bench) -> tuple[str, list[int]]:
    id = await bench.start(SHELL.shell(FAMILY))
    pids = [int(pid) for pid in (await first_line(bench, id)).split()]
    assert all(map(is_alive, pids))
    return id, pids


async def test_no_grandchild_survives_its_task() -> None:
    async with open_bench() as bench:
        id, pids = await family(bench)
        await bench.executor.shutdown(id)
        assert (await bench.executor.wait(id)).code == 0
        assert not any(map(is_alive, pids))


async def test_no_grandchild_survives_when_the_task_ends_by_itself() -> None:
    async with open_bench() as bench:
        id = await bench.start(SHELL.shell("setsid sleep 1000 & echo $!; exit 7"))
        pid = int(await first_line(bench, id))
        assert (await bench.executor.wait(id)).code == 7
        assert not is_alive(pid)


async def test_closing_kills_everything_and_leaves_nothing(tmp_path: Path) -> None:
    earlier = set(psutil.Process().children())
    async with open_bench() as bench:
        _, pids = await family(bench)
    assert not any(map(is_alive, pids))
    assert set(psutil.Process().children()) <= earlier  # no zombie either


async def test_externally_killed_task_exits_with_137(tmp_path: Path) -> None:
    async with open_bench() as bench:
        task = bench.task(SHELL.runs("ready"))
        await bench.executor.prepare(task)
        started = await bench.executor.start(task.id)
        assert started.container_id == task.id
        os.kill(started.pid, signal.SIGKILL)
        assert (await bench.executor.wait(task.id)).code == 137


async def test_killing_the_supervisor_kills_its_task() -> None:
    async with open_bench() as bench:
        script = "sleep 1000 & a=$!; setsid sleep 1000 & echo $$ $a $! $PPID; wait"
        id = await bench.start(SHELL.shell(script))
        *below, supervisor = map(int, (await first_line(bench, id)).split())
        assert all(map(is_alive, below))
        os.kill(supervisor, signal.SIGKILL)
        assert (await bench.executor.wait(id)).code == 137
        await until(lambda: not any(map(is_alive, below)))


UNKILLABLE = """
import os, trio
from pyswarm.executors import ProcessExecutor
from pyswarm.testing.executors import Bench, ShellBehaviours

SCRIPT = "exec setpriv --reuid 65534 sh -c 'echo $PPID; while [ -d /proc/$0 ]; do sleep 0.1; done' "

async def main():
    async with ProcessExecutor() as executor:
        spec = ShellBehaviours().shell(SCRIPT + str(os.getpid()))
        id = await Bench(executor, ShellBehaviours()).start(spec)
        async for line in executor.logs(id, follow=True):
            break
        with trio.move_on_after(0.5):
            await executor.shutdown(id)
            print("the stop signal has ended the supervisor")
        await executor.terminate(id)
        print((await executor.wait(id)).code)

trio.run(main)
"""


@AS_ROOT
@pytest.mark.release
def test_a_task_that_refuses_signals_is_waited_for_and_then_reported() -> None:
    without_kill = ["setpriv", "--bounding-set", "-kill", "--inh-caps", "-kill"]
    command = [*without_kill, sys.executable, "-c", UNKILLABLE]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (0, "137\n"), done.stderr
    assert "belong to another user" in done.stderr


async def test_a_killed_supervisor_spares_a_task_that_has_the_same_id() -> None:
    """A spec may set the variable, and a program that makes its own tasks may repeat an id."""
    spec = SHELL.shell("echo $$ $PPID; exec sleep 1000")
    async with open_bench() as bench:
        ids = [await bench.start(spec, env=(f"PYSWARM_TASK_ID={os.getpid()}",)) for _ in range(2)]
        (_, supervisor), (other, _) = [(await first_line(bench, id)).split() for id in ids]
        os.kill(int(supervisor), signal.SIGKILL)
        await bench.executor.wait(ids[0])
        assert is_alive(int(other))


async def test_executor_recovers_after_its_fork_server_is_killed() -> None:
    """The fork server's tasks die with it, and the next task starts normally."""
    earlier = set(psutil.Process().children())
    async with open_bench() as bench:
        id, pids = await family(bench)
        (zygote,) = set(psutil.Process().children()) - earlier
        os.kill(zygote.pid, signal.SIGKILL)
        assert (await bench.executor.wait(id)).code == 137
        await until(lambda: not any(map(is_alive, pids)))
        assert await bench.run(SHELL.says("again")) == ["again"]


async def test_unusable_python_interpreter_raises_an_error(tmp_path: Path) -> None:
    for python, error in ((str(tmp_path / "none"), OSError), ("/bin/false", TaskFailed)):
        async with open_bench(python=python) as bench:
            task = bench.task(SHELL.says("x"))
            await bench.executor.prepare(task)
            with pytest.raises(error):
                await bench.executor.start(task.id)


NODE = """
import sys, trio
from pyswarm._core.agent import TaskFile
from pyswarm.executors.process.executor import ProcessExecutor
from pyswarm.testing.executors import Bench, ShellBehaviours
async def main():
    shell = ShellBehaviours()
    bench = Bench(ProcessExecutor(), shell)
    secret = TaskFile("secret", "s", "/run/secrets/s", b"x")
    id = await bench.start(shell.shell(sys.argv[1]), files=(secret,))
    async for line in bench.executor.logs(id, follow=True):
        print(line.data.decode(), flush=True)
if sys.argv[2:]:  # a fork that keeps the node's descriptors, as `multiprocessing` makes them
    import os, time
    real = trio.lowlevel.spawn_system_task
    def fork_then(*args):
        trio.lowlevel.spawn_system_task = real
        if os.fork() == 0:
            time.sleep(1000)
        return real(*args)
    trio.lowlevel.spawn_system_task = fork_then
trio.run(main)
"""


@pytest.mark.parametrize("forked", [(), ("fork",)], ids=["alone", "forked"])
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
async def test_no_task_survives_its_node(number: int, forked: tuple[str, ...]) -> None:
    script = f"echo $PYSWARM_SECRETS_DIR; {FAMILY}"
    command = [sys.executable, "-c", NODE, script, *forked]
    node = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
    with node:
        assert node.stdout is not None
        try:
            secrets = Path(node.stdout.readline().decode().strip())
            pids = [int(pid) for pid in node.stdout.readline().split()]
            assert (secrets / "s").read_bytes() == b"x"
            assert all(map(is_alive, pids))
            node.send_signal(number)
            node.wait()
        finally:
            node.kill()
    await until(lambda: not any(map(is_alive, pids)))
    await until(lambda: not secrets.exists())
    if forked:
        os.killpg(node.pid, signal.SIGKILL)  # the executor does not stop the application's fork
        await until(lambda: sweep(secrets.parent.parent.parent) or not secrets.parents[1].exists())
    sweep(secrets.parent.parent.parent)
    assert not secrets.parent.parent.exists()


async def test_abandoning_ends_every_task() -> None:
    async with open_bench() as bench:
        _, pids = await family(bench)
        assert isinstance(bench.executor, ProcessExecutor)
        bench.executor.kill()
        await until(lambda: not any(map(is_alive, pids)))


# -- what cannot be started ------------------------------------------------------------------------


async def failure(container: ContainerSpec) -> TaskFailed:
    async with open_bench() as bench:
        task = bench.task(container)
        await bench.executor.prepare(task)
        with pytest.raises(TaskFailed) as caught:
            await bench.executor.start(task.id)
        with pytest.raises(TaskFailed):  # a retry fails too
            await bench.executor.start(task.id)
        await bench.executor.shutdown(task.id)
    return caught.value


async def start_error(container: ContainerSpec) -> str:
    return str(await failure(container))


async def refusal(container: ContainerSpec, **options: object) -> str:
    async with open_bench(**options) as bench:
        with pytest.raises(TaskRejected) as caught:
            await bench.executor.prepare(bench.task(container))
    return str(caught.value)


def host(*command: str, **fields: object) -> ContainerSpec:
    return ContainerSpec(image="host", command=command, **fields)  # type: ignore[arg-type]


async def test_program_that_cannot_start_fails_with_dockers_message(tmp_path: Path) -> None:
    plain, broken = tmp_path / "plain", tmp_path / "broken"
    plain.write_text("not a program")
    broken.write_text("#!/no/such/interpreter\n")
    broken.chmod(0o755)
    begin = "starting container failed: "
    nowhere = await failure(host("no-such-program"))
    assert str(nowhere) == f'{begin}exec: "no-such-program": executable file not found in $PATH'
    assert nowhere.exit_code == 127
    assert await start_error(host("/no/such")) == (
        f'{begin}exec: "/no/such": stat /no/such: no such file or directory'
    )
    no_program = await failure(host(str(plain)))
    assert str(no_program) == f'{begin}exec: "{plain}": permission denied'
    assert no_program.exit_code == 126
    plain.chmod(0o755)
    assert await start_error(host(str(plain))) == f'{begin}exec: "{plain}": exec format error'
    assert "no such file" in await start_error(host(str(broken)))
    no_directory = await failure(host("true", dir=str(plain)))
    assert str(no_directory) == f'{begin}chdir to "{plain}": not a directory'
    assert no_directory.exit_code == 128


REFUSED = [
    (ContainerSpec(image="host"), "No command specified"),
    (ContainerSpec(image="ghost:1"), f"No such image: ghost:1 ({NOT_A_CONTAINER})"),
    (host("true", user="nope"), "unable to find user nope: no matching entries in passwd file"),
    (
        host("true", user="root:nope"),
        "unable to find group nope: no matching entries in group file",
    ),
    (
        host("true", dir="x"),
        "the working directory 'x' is invalid, it needs to be an absolute path",
    ),
    (
        host("true", ulimits=(Ulimit("nofile", 20, 10),)),
        "ulimit nofile: soft limit must not be above hard: 20 > 10",
    ),
    (host("true", stop_signal="SIGNOPE"), "invalid signal: SIGNOPE"),
    (host("true", stop_signal="SIG_IGN"), "invalid signal: SIG_IGN"),
    (host("true", stop_signal="99"), "invalid signal: 99"),
    (host("a\0b"), "a command, variable or directory of the task contains a NUL byte"),
    (host("true", ulimits=(Ulimit("nope", 1, 1),)), "invalid ulimit type: nope"),
    (
        host("true", privileges=Privileges(seccomp_mode="custom")),
        "privileges.seccomp_mode is not supported by this node's executor",
    ),
]


@pytest.mark.parametrize(("container", "why"), REFUSED, ids=lambda value: str(value)[:20])
async def test_invalid_container_specs_are_rejected(container: ContainerSpec, why: str) -> None:
    assert await refusal(container) == why


async def test_task_is_rejected_if_its_files_cannot_be_created(tmp_path: Path) -> None:
    """The rejection includes the OS error. Any error would do, and this one is easy to cause."""
    async with open_bench(state_dir=tmp_path) as bench:
        (tmp_path / "tasks").rmdir()
        (tmp_path / "tasks").write_bytes(b"")
        with pytest.raises(TaskRejected, match="cannot create the task's files: File exists"):
            await bench.start(SHELL.runs("x"))
        (tmp_path / "tasks").unlink()
        await bench.start(SHELL.runs("x"))


# -- how it runs -----------------------------------------------------------------------------------


async def test_registered_images_supply_commands_and_defaults() -> None:
    images = {"app": Image(("echo", "from"), ("image",), {"A": "1", "B": "1"}, dir="/")}
    async with open_bench(images=images) as bench:
        assert await bench.run(ContainerSpec(image="app:2.0")) == ["from image"]
        assert await bench.run(ContainerSpec(image="app", args=("args",))) == ["from args"]
        assert await bench.run(ContainerSpec(image="app", command=("pwd",))) == ["/"]
        show = ContainerSpec(image="app", command=("sh", "-c", "echo $A$B$HOME"))
        assert await bench.run(show, env=("B=2", "HOME=/h")) == ["12/h"]
        for name in ("busybox:1.36", "docker.io/library/alpine@sha256:00", "library/busybox"):
            assert await bench.run(ContainerSpec(image=name, args=("true",))) == []
        assert await bench.run(ContainerSpec(image="busybox")) == []  # a shell at the end of input


async def test_host_environment_is_not_inherited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOST_PASSWORD", "hunter2")
    async with open_bench() as bench:
        names = [line.partition("=")[0] for line in await bench.run(host("env"))]
    assert "HOST_PASSWORD" not in names
    assert {"PATH", "HOME", "HOSTNAME", "PYSWARM_TASK_ID"} <= set(names)


async def test_each_task_has_its_own_working_directory() -> None:
    async with open_bench() as bench:
        one, two = [await bench.start(SHELL.shell("pwd; touch mine; ls")) for _ in range(2)]
        for id in (one, two):
            await bench.executor.wait(id)
        directories = [await first_line(bench, id) for id in (one, two)]
        assert directories[0] != directories[1]
        assert all((Path(d) / "mine").exists() for d in directories)
        await bench.executor.remove(one)
        assert not Path(directories[0]).exists()
    assert not Path(directories[1]).exists()


async def test_logs_in_a_state_directory_survive_a_restart(tmp_path: Path) -> None:
    async with open_bench(state_dir=tmp_path) as bench:
        id = await bench.start(SHELL.says("kept"))
        await bench.executor.wait(id)
    async with open_bench(state_dir=tmp_path) as bench:
        assert await first_line(bench, id) == "kept"
        await bench.executor.remove(id)
    assert list((tmp_path / "tasks").iterdir()) == []


async def test_the_stop_signal_can_be_chosen() -> None:
    for name in ("SIGUSR1", "usr1", "10"):
        async with open_bench() as bench:
            script = "trap 'exit 9' USR1; echo ready; while :; do sleep 60 & wait; done"
            container = attrs.evolve(SHELL.shell(script), stop_signal=name)
            id = await bench.start(container, grace=1000.0)
            await bench.line(id, "ready")
            await bench.executor.shutdown(id)
            assert (await bench.executor.wait(id)).code == 9


async def test_task_receives_signals_that_its_node_ignores() -> None:
    """A node that was started with ``nohup``, or in the background of a script, ignores some."""
    mine = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1)
    before = [signal.signal(number, signal.SIG_IGN) for number in mine]
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGUSR2,))
    try:
        async with open_bench() as bench:
            assert isinstance(bench.executor, ProcessExecutor)
            for name in ("HUP", "INT", "QUIT", "USR1", "USR2"):
                script = f"trap 'exit 9' {name}; echo ready; while :; do sleep 0.01; done"
                id = await bench.start(SHELL.shell(script))
                await bench.line(id, "ready")
                bench.executor.signal(id, name)
                with trio.fail_after(60):
                    await bench.ended(id, 9)
            id = await bench.start(SHELL.shell("grep -E '^Sig(Blk|Ign)' /proc/self/status"))
            assert (await bench.executor.wait(id)).code == 0
            masks = [line.data.split()[1] async for line in bench.executor.logs(id)]
            assert [int(mask, 16) for mask in masks] == [0, 0]
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGUSR2,))
        for number, handler in zip(mine, before, strict=True):
            signal.signal(number, handler)


async def test_ulimits_are_applied() -> None:
    container = attrs.evolve(
        SHELL.shell("ulimit -Sn; ulimit -Hn; ulimit -Sc"),
        ulimits=(Ulimit("nofile", 99, 199), Ulimit("core", 0, 0)),
    )
    async with open_bench() as bench:
        assert await bench.run(container) == ["99", "199", "0"]


async def test_a_limit_that_cannot_be_set_fails_the_start() -> None:
    why = await start_error(host("true", ulimits=(Ulimit("nofile", 20, 1 << 50),)))
    assert why == "starting container failed: limits: not allowed to raise maximum limit"


@AS_ROOT
async def test_task_runs_as_the_given_user_and_groups() -> None:
    async with open_bench() as bench:
        show = SHELL.shell("id -u; id -g; pwd; touch mine; echo $HOME")
        uid, gid, directory, home = await bench.run(attrs.evolve(show, user="nobody"))
        assert (uid, Path(directory).name) == ("65534", "work")
        assert home == os.path.expanduser("~nobody")
        assert (await bench.run(attrs.evolve(show, user="12345")))[:2] == ["12345", "12345"]
        assert (await bench.run(attrs.evolve(show, user="12345:7")))[:2] == ["12345", "7"]
        groups = attrs.evolve(SHELL.shell("id -G"), user="12345:7", groups=("daemon", "99"))
        assert await bench.run(groups) == ["7 1 99"]
        assert gid


@AS_ROOT
async def test_secrets_are_owned_by_the_task_user() -> None:
    secret = TaskFile("secret", "s", "/run/secrets/s", b"x", mode=0o440, uid="65534", gid="0")
    config = TaskFile("config", "c", "/etc/c", b"y", mode=0o755, uid="nobody", gid="daemon")
    async with open_bench() as bench:
        show = SHELL.shell(
            'stat -c "%a %u %g" $PYSWARM_SECRETS_DIR/s $PYSWARM_CONFIGS_DIR/etc/c; '
            "cat $PYSWARM_SECRETS_DIR/s; echo; echo $PYSWARM_SECRETS_DIR; echo ready; sleep 1000"
        )
        task = bench.task(attrs.evolve(show, user="nobody"), files=(secret, config))
        await bench.executor.prepare(task)
        await bench.executor.start(task.id)
        await bench.line(task.id, "ready")
        lines = [line.data.decode() async for line in bench.executor.logs(task.id)]
        assert lines[:3] == ["440 65534 0", "755 65534 1", "x"]
        top = Path(lines[3]).parent
        assert stat.S_IMODE(top.stat().st_mode) == 0o700
        assert top.stat().st_uid == 65534
        assert str(top).startswith("/dev/shm/")
        assert "x" not in repr(task).split()
        await bench.executor.remove(task.id)
        assert not top.exists()
        nobodys = bench.task(show, files=(attrs.evolve(config, uid="who"),))
        with pytest.raises(TaskRejected, match="unable to find user who: no matching entries"):
            await bench.executor.prepare(nobodys)
    assert not top.parent.exists()


async def test_a_task_that_ended_keeps_no_secret() -> None:
    secret = TaskFile("secret", "s", "/run/secrets/a/s", b"x")
    async with open_bench() as bench:
        script = "touch $PYSWARM_SECRETS_DIR/own; echo $PYSWARM_SECRETS_DIR"
        (directory,) = await bench.run(SHELL.shell(script), files=(secret,))
        assert not Path(directory).parent.exists()
        task = bench.task(SHELL.says("x"), files=(secret,))
        await bench.executor.prepare(task)
        place = Path(directory).parents[1] / task.id
        assert place.exists()
        await bench.executor.shutdown(task.id)
        assert not place.exists()


async def test_logs_capture_both_streams_and_long_lines() -> None:
    async with open_bench() as bench:
        script = "echo out; echo err >&2; printf '%040000d\\n' 7; printf unfinished"
        id = await bench.start(SHELL.shell(script))
        await bench.executor.wait(id)
        lines = [line async for line in bench.executor.logs(id)]
    assert [line.data for line in lines if line.stream == "stderr"] == [b"err"]
    out = [line.data for line in lines if line.stream == "stdout"]
    assert (out[0], out[-1]) == (b"out", b"unfinished")
    assert [len(data) for data in out[1:-1]] == [40_000]
    assert b"".join(out[1:-1]) == b"%040000d" % 7


@pytest.mark.parametrize("name", ["", "json-file", "local"])
async def test_logs_are_rotated(name: str) -> None:
    options = {"max-size": "4k", "max-file": "3"}
    async with open_bench() as bench:
        task = bench.task(SHELL.shell("for i in $(seq 2000); do echo line $i; done"))
        driver = LogDriver(name, options)
        task = attrs.evolve(task, task=attrs.evolve(task.task, log_driver=driver))
        await bench.executor.prepare(task)
        await bench.executor.start(task.id)
        followed = [line.data async for line in bench.executor.logs(task.id, follow=True)]
        assert followed[-1] == b"line 2000"
        kept = [line.data for line in [x async for x in bench.executor.logs(task.id)]]
        assert kept == [b"line %d" % i for i in range(2001 - len(kept), 2001)]
        assert 0 < len(kept) < 1000


async def test_log_driver_none_stores_nothing() -> None:
    async with open_bench() as bench:
        task = bench.task(SHELL.says("unheard"))
        driver = LogDriver("none")
        task = attrs.evolve(task, task=attrs.evolve(task.task, log_driver=driver))
        await bench.executor.prepare(task)
        await bench.executor.start(task.id)
        assert (await bench.executor.wait(task.id)).code == 0
        assert [line async for line in bench.executor.logs(task.id)] == []


@pytest.mark.parametrize(
    ("driver", "why"),
    [
        (LogDriver("gelf"), "logger: no log driver named 'gelf' is registered"),
        (LogDriver("local", {"max-size": "big"}), "invalid size: 'big'"),
        (LogDriver("", {"max-file": "0"}), "max-file must be a positive number: '0'"),
    ],
)
async def test_unsupported_log_drivers_are_rejected(driver: LogDriver, why: str) -> None:
    async with open_bench() as bench:
        task = bench.task(SHELL.says("x"))
        task = attrs.evolve(task, task=attrs.evolve(task.task, log_driver=driver))
        with pytest.raises(TaskRejected, match=why):
            await bench.executor.prepare(task)


async def test_stats_include_child_processes() -> None:
    async with open_bench() as bench:
        id, _ = await family(bench)
        usage = await bench.executor.stats(id)
        assert usage.processes >= 3
        assert usage.memory_bytes > 0


async def test_many_tasks_run_concurrently() -> None:
    async with open_bench() as bench, trio.open_nursery() as nursery:
        for _ in range(30):
            nursery.start_soon(bench.run, SHELL.says("done"))
    assert bench.made == 30


async def test_node_description_can_be_overridden() -> None:
    gpu = (GenericResource("gpu", 2),)
    executor = ProcessExecutor(
        hostname="h", labels={"a": "b"}, cpus=1.5, memory_bytes=7, generic=gpu
    )
    described = executor.describe()
    assert (described.hostname, described.engine_labels) == ("h", {"a": "b"})
    resources = described.resources
    assert (resources.nano_cpus, resources.memory_bytes) == (1_500_000_000, 7)
    assert resources.generic == gpu
    assert described.platform.os == "linux"
    await executor.aclose()


@pytest.mark.parametrize(
    ("name", "number"),
    [("", 15), ("SIGTERM", 15), ("int", 2), ("9", 9), ("SIGRTMIN+3", 37), ("rtmax-1", 63)],
)
def test_stop_signal_names_are_parsed(name: str, number: int) -> None:
    assert stop_signal(name) == number


def test_cleanup_spares_directories_of_running_nodes(tmp_path: Path) -> None:
    left = tmp_path / "pyswarm-tasks-left"
    left.mkdir()
    (left / "lock").touch()
    (left / "secret").touch()
    other = tmp_path / "something-else"
    other.mkdir()
    directories = Directories(None)
    secret = TaskFile("secret", "s", "/run/secrets/s", b"x")
    env = directories.write_files("t1", [secret], User())
    live = Path(env["PYSWARM_SECRETS_DIR"])
    sweep(tmp_path)
    sweep(live.parents[2])
    assert not left.exists()
    assert other.exists()
    assert (live / "s").exists()
    directories.close()
    assert not live.exists()
