"""A task sees neither its node's keys and sockets nor other tasks' secrets, with each method."""

from __future__ import annotations

import logging
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster, Daemon
from pyswarm._core.agent import task_context
from pyswarm._io.host.private_paths import hide_from_tasks, is_node_entry
from pyswarm.executors import ProcessExecutor
from pyswarm.executors.process import isolation, landlock
from pyswarm.model import Mount, Task, TaskSpec
from pyswarm.model.engine import Command
from pyswarm.model.states import MountType
from support.sandbox import AS_ROOT, NOBODY, PYTHONS, file, may_run, run, sh

pytestmark = [pytest.mark.long, AS_ROOT]

LOOK = """
readable() {{ cat "$2" >/dev/null 2>&1 && echo $1; }}
readable keys {state}/keys
readable notes {state}/notes.txt
readable unlisted {state}/state.of-a-later-release
readable set-aside {state}/set-aside-1/keys
readable backup {state}/monday/keys
readable other-secret {secret}
readable other-secret-by-proc /proc/{pid}/root{secret}
readable keys-by-proc /proc/$PPID/root{state}/keys
{python} -ISc 'import socket; socket.socket(1).connect("{control}")' 2>/dev/null && echo socket
readable own-secret $PYSWARM_SECRETS_DIR/own
echo x >file; readable own-file file
new=$(mktemp); readable new-temporary-file $new; rm $new
"""
OWN = ["notes", "own-secret", "own-file", "new-temporary-file"]


@pytest.fixture(autouse=True)
def fresh_method() -> Iterator[None]:
    isolation.find_method.cache_clear()
    yield
    isolation.find_method.cache_clear()


async def seen(python: str, *, mounts_state: bool = False, **options: bool) -> list[str]:
    """Return what a task can read, after checking that a command beside it sees no keys."""
    with tempfile.TemporaryDirectory(dir="/tmp") as top, socket.socket(socket.AF_UNIX) as listener:
        state, control = Path(top, "state"), f"{top}/elsewhere.sock"
        state.mkdir()
        (state / "set-aside-1").mkdir()
        (state / "monday").mkdir()
        copies = ("set-aside-1/keys", "monday/keys", "monday/state")
        for name in ("keys", "notes.txt", "state.of-a-later-release", *copies):
            (state / name).write_text("made up", encoding="ascii")
        (state / "notes.txt").chmod(0o600)
        (state / "state.of-a-later-release").chmod(0o644)
        listener.bind(control)
        listener.listen()
        with hide_from_tasks(state), hide_from_tasks(control):
            async with ProcessExecutor(state / "tasks", python=python, **options) as executor:
                spec = TaskSpec(sh("exec sleep 600"))
                files = {"/run/secrets/a": file("/run/secrets/a", b"made up")}
                await executor.prepare(
                    task_context(Task("t0", "s0", spec), hostname="", files=files)
                )
                pid = (await executor.start("t0")).pid
                beside = await executor.execute("t0", Command(argv=("cat", f"{state}/keys")))
                assert (await beside.wait() != 0) == options.get("isolate", True)
                beside.close()
                secret = executor._directories.file("t0", files["/run/secrets/a"])
                script = LOOK.format(
                    state=state, secret=secret, pid=pid, control=control, python=python
                )
                mounts = (Mount(str(state), str(state), MountType.BIND),) if mounts_state else ()
                own = file("/run/secrets/own", b"mine")
                return (await run(sh(script, mounts=mounts), own, executor=executor))[1]


def as_nobody(**options: bool) -> list[str]:
    python = next((path for path in PYTHONS if path and may_run(path)), "")
    if not python:
        pytest.skip("no Python that an ordinary user may run")
    trio.run(run, sh("true"))  # imports what that user may be unable to read
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        try:
            os.setgroups([])
            os.setgid(NOBODY)
            os.setuid(NOBODY)
            tempfile.tempdir = "/tmp"
            os.write(writer, "\n".join(trio.run(lambda: seen(python, **options))).encode())
        except BaseException as error:
            os.write(writer, repr(error).encode())
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader, encoding="utf-8") as output:
        found = output.read().splitlines()
    os.waitpid(child, 0)
    return found


async def test_a_root_node_uses_a_mount_namespace() -> None:
    by_proc = (
        [] if landlock.abi() >= landlock.ABI_SCOPE else ["other-secret-by-proc", "keys-by-proc"]
    )
    assert sorted(await seen(sys.executable)) == sorted(OWN + by_proc)
    assert "keys" in await seen(sys.executable, mounts_state=True)


def test_an_ordinary_user_gets_a_user_namespace() -> None:
    if subprocess.run(["unshare", "-Urm", "true"], user=NOBODY, cwd="/").returncode:
        pytest.skip("no user namespaces here")
    assert as_nobody() == OWN
    assert "keys" in as_nobody(mounts_state=True)


@pytest.mark.skipif(landlock.abi() < landlock.ABI_REFER, reason="no Landlock here")
def test_without_namespaces_landlock_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(isolation, "_is_usable", lambda *_: False)
    reachable = [] if landlock.abi() >= landlock.ABI_RESOLVE_UNIX else ["socket"]
    assert sorted(as_nobody()) == sorted(OWN + reachable)
    assert "keys" in as_nobody(mounts_state=True)


async def test_isolation_can_be_turned_off() -> None:
    assert {"keys", "other-secret", "socket"} < set(await seen(sys.executable, isolate=False))


async def test_a_kernel_without_any_method_gets_one_warning(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(isolation, "_is_usable", lambda *_: False)
    monkeypatch.setattr(landlock, "abi", lambda: 0)
    with caplog.at_level(logging.WARNING, "pyswarm.executor"):
        for _ in range(2):
            assert (await run(sh("echo runs")))[1] == ["runs"]
    [warning] = caplog.messages
    assert "tasks can read this node's keys" in warning


async def test_a_task_sees_no_file_of_a_daemon(tmp_path: Path) -> None:
    state, engine = tmp_path / "state", tmp_path / "e.sock"
    command = ["-m", "pyswarm", "daemon", "--state-dir", state, "--host", f"unix://{engine}"]
    with subprocess.Popen([sys.executable, *command], stderr=subprocess.PIPE, text=True) as daemon:
        try:
            assert any("daemon.ready" in line for line in daemon.stderr)
            async with Daemon.connect(f"unix://{state}/control.sock") as client:
                await client.init(listen_addr="127.0.0.1:0")
            async with Cluster.connect(f"unix://{state}/control.sock") as cluster:
                script = f"find {state} {engine} ! -type d ! -empty; echo end"
                job = await cluster.services.create(
                    "look", image="host", command=["sh", "-c", script], mode="replicated-job"
                )
                await job.wait_converged()
                assert [line.text async for line in job.logs()] == ["end"]
                assert not [path for path in state.iterdir() if path.lstat().st_mode & 0o004]
                assert not [name for name in os.listdir(state) if not is_node_entry(name)]
        finally:
            daemon.terminate()
            daemon.communicate()
