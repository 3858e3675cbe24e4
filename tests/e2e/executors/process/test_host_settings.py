"""The executor inside another program: inherited settings, and cleaners of temporary files."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

from pyswarm._core.agent import task_context
from pyswarm._io.dataplane.dns import ResolvFile
from pyswarm._io.host.temporary import TemporaryDirectory, remove_tree, sweep
from pyswarm.blocking import Cluster
from pyswarm.executors import ProcessExecutor
from pyswarm.executors.directories import write_file
from pyswarm.executors.process import sandbox_plan
from pyswarm.executors.process.sandbox_plan import resolver_file
from pyswarm.model import Task, TaskSpec
from pyswarm.model.engine import Command
from support.sandbox import AS_ROOT, NOBODY, file, lines, run, sh

pytestmark = pytest.mark.long

HOST_PROGRAM = r"""
import os, signal, socket, trio
from pyswarm._core.agent import TaskFile, task_context
from pyswarm.executors import ProcessExecutor
from pyswarm._io.host.programs import run_program
from pyswarm.model import ContainerSpec, Task, TaskSpec

for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT):
    signal.signal(number, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
socket.setdefaulttimeout(0.001)
os.umask(0o777)

async def start(executor, id, *command):
    files = {"/run/secrets/\u20ac": TaskFile("secret", "s", "/run/secrets/\u20ac", b"x")}
    spec = TaskSpec(ContainerSpec("host", command=command))
    await executor.prepare(task_context(Task(id, "s", spec), hostname="", files=files))
    await executor.start(id)

async def main():
    async with ProcessExecutor() as executor:
        await start(executor, "long", "sleep", "600")
        await start(executor, "short", "sh", "-c", "umask; cat $PYSWARM_SECRETS_DIR/\u20ac; exit 3")
        print((await executor.wait("short")).code, [x.data async for x in executor.logs("short")])
        await executor.shutdown("long")
        print((await executor.wait("long")).code, run_program(["sh", "-c", "exit 4"]).returncode)

trio.run(main)
"""


def test_inherited_settings_have_no_effect() -> None:
    env = {**os.environ, "LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    done = subprocess.run(
        [sys.executable, "-c", HOST_PROGRAM], env=env, capture_output=True, text=True, timeout=120
    )
    assert done.stdout.splitlines() == ["3 [b'0022', b'x']", f"{128 + signal.SIGTERM} 4"], done


@AS_ROOT
async def test_another_user_can_open_its_standard_streams_by_name() -> None:
    script = "echo one >/dev/stdout; echo two >/dev/stderr"
    assert sorted(await lines(sh(script, user=str(NOBODY)))) == ["one", "two"]


async def test_tasks_start_after_a_cleaner_has_removed_everything(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    secret = file("/run/secrets/s", b"made up")
    reads = sh("cat $PYSWARM_SECRETS_DIR/s")
    async with ProcessExecutor() as executor:
        waiting = Task("t0", "s1", TaskSpec(reads))
        await executor.prepare(task_context(waiting, hostname="", files={secret.path: secret}))
        for path in (*tmp_path.iterdir(), executor._directories.secret_roots()[0]):
            shutil.rmtree(path)
        await executor.start("t0")
        assert (await executor.wait("t0")).code == 0
        assert (await run(reads, secret, executor=executor))[1] == ["made up"]
    assert not list(tmp_path.iterdir())


def test_a_missing_lock_file_does_not_mean_that_a_node_has_ended(tmp_path: Path) -> None:
    directory = TemporaryDirectory(tmp_path)
    (directory.ensure() / "file").touch()
    (directory.ensure() / "lock").unlink()
    sweep(tmp_path)
    assert (directory.ensure() / "file").exists()
    directory.close()


@AS_ROOT
def test_a_name_that_another_user_has_taken_is_not_used_again(tmp_path: Path) -> None:
    directory = TemporaryDirectory(tmp_path)
    first = directory.ensure()
    shutil.rmtree(first)
    first.mkdir()
    os.chown(first, NOBODY, NOBODY)
    assert directory.ensure() != first
    directory.close()


def test_read_only_and_deep_directories_are_removed() -> None:
    if (child := os.fork()) == 0:
        try:
            if os.geteuid() == 0:
                os.setuid(NOBODY)
            top = Path(tempfile.mkdtemp(dir="/tmp"))
            os.chdir(top)
            for _ in range(sys.getrecursionlimit() + 10):
                os.mkdir("d")
                os.chdir("d")
                os.chmod("..", 0o500)
            Path("file").touch()
            os.chmod(".", 0)
            remove_tree(top)
            os._exit(top.exists())
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0


def test_the_resolver_file_of_the_host_is_parsed_as_the_c_library_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "resolv.conf"
    path.write_bytes(b"# caf\xe9\nnameserver\t192.0.2.1\ndomain example.test\n")
    monkeypatch.setattr("pyswarm._io.dataplane.dns.ResolvFile", lambda: ResolvFile(path))
    assert resolver_file(sh("")) == "nameserver 192.0.2.1\nsearch example.test\n"


async def test_sigterm_to_the_helper_processes_does_not_kill_a_task():
    async with ProcessExecutor() as executor:
        await executor.prepare(
            task_context(Task("t", "s", TaskSpec(sh("exec sleep 600"))), hostname="")
        )
        for helper in psutil.Process((await executor.start("t")).pid).parents()[:2]:
            assert len(" ".join(helper.cmdline())) < 500
            helper.terminate()
        execution = await executor.execute("t", Command(argv=("sleep", "0.1")))
        assert await execution.wait() == 0
        execution.close()
        await executor.shutdown("t")
        assert (await executor.wait("t")).code == 128 + signal.SIGTERM


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        ("files resolve [!UNAVAIL=return] dns", "hosts: files dns"),
        ("resolve [!UNAVAIL=return] files myhostname dns", "hosts: files myhostname dns"),
        ("files resolve # no dns", "hosts: files dns # no dns"),
        ("files dns # resolve", ""),
    ],
)
def test_a_task_asks_its_dns_server_instead_of_nss_resolve(
    tmp_path, monkeypatch, sources, expected
):
    monkeypatch.setattr(sandbox_plan, "NSSWITCH", tmp_path / "nsswitch.conf")
    sandbox_plan.NSSWITCH.write_text(f"hosts: {sources}\n")
    assert sandbox_plan.nsswitch_file().split() == expected.split()


def test_a_secret_is_not_written_through_a_symbolic_link(tmp_path):
    (tmp_path / "other").mkdir()
    (tmp_path / "secrets").symlink_to("other")
    with pytest.raises(OSError, match="secrets"):
        write_file(tmp_path, file("/run/secrets/s", b"made up"), -1, -1)
    assert not list((tmp_path / "other").iterdir())


CLEANS_UP = """
import asyncio, os, time
def plain(task):
    try:
        os.kill(os.getpid(), 15), time.sleep(60)
    finally:
        os.kill(os.getpid(), 15), time.sleep(0.1), print("saved")
async def coroutine(task):
    try:
        os.kill(os.getpid(), 15), await asyncio.sleep(60)
    finally:
        os.kill(os.getpid(), 15), await asyncio.sleep(0.1), print("saved")
"""


@pytest.mark.parametrize("name", ["plain", "coroutine"])
def test_a_second_stop_signal_does_not_interrupt_a_functions_cleanup(tmp_path, name):
    (tmp_path / "cleans_up.py").write_text(CLEANS_UP)
    options = {"workdir": str(tmp_path), "mode": "replicated-job", "restart_condition": "none"}
    with Cluster.init() as cluster:
        job = cluster.services.create("job", function=f"cleans_up:{name}", **options)
        job.wait_converged(timeout=120, check=False)
        assert [line.text for line in job.logs()] == ["saved"]
