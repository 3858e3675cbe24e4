"""Processes, disks and published ports without Linux-only features: see ``simulate_macos.py``."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from textwrap import dedent, indent

import pytest

from pyswarm._io.host.process_table import is_alive
from support.swarms import WAIT_S, free_ports, until

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(sys.platform != "linux", reason="the likeness is made of Linux"),
]

LIKENESS = [sys.executable, str(Path(__file__).parents[2] / "simulate_macos.py")]
EXAMPLE = Path(__file__).parents[4] / "examples" / "routing_mesh.py"

PROGRAM = """
import os, signal, sys, attrs, trio
from pyswarm import Cluster, TlsNetwork
from pyswarm._core.agent import TaskRejected
from pyswarm.model.specs import Privileges
from pyswarm.executors import ProcessExecutor
from pyswarm.testing.executors import EXECUTOR_CHECKS, Bench, ShellBehaviours, check_executor
from pyswarm.testing.programs import PROGRAM_CHECKS

SHELL = ShellBehaviours()

async def first_line(executor, id):
    async for line in executor.logs(id, follow=True):
        return line.data.decode()

async def main():
{}

trio.run(main)
"""


@contextmanager
def started(tmp_path: Path, body: str) -> Iterator[subprocess.Popen[str]]:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM.format(indent(dedent(body), "    ")))
    env = {**os.environ, "TMPDIR": str(tmp_path), "PYSWARM_HOST_NETWORK": ""}
    with subprocess.Popen(
        [*LIKENESS, str(program)], stdout=subprocess.PIPE, text=True, cwd=tmp_path, env=env
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def printed(tmp_path: Path, body: str) -> list[str]:
    with started(tmp_path, body) as process:
        said, _ = process.communicate(timeout=WAIT_S)
    assert process.returncode == 0
    return said.splitlines()


def test_the_executor_passes_the_conformance_kit(tmp_path: Path) -> None:
    body = """
    await check_executor(ProcessExecutor, SHELL, checks=(*EXECUTOR_CHECKS, *PROGRAM_CHECKS))
    print("pyswarm._io.host.procfs" in sys.modules)
    """
    assert printed(tmp_path, body) == ["False"]


@pytest.mark.parametrize(
    "end", ["await executor.shutdown(id)", "os.kill(int(pids.split()[-1]), signal.SIGKILL)"]
)
def test_no_process_survives_its_task_or_its_supervisor(tmp_path: Path, end: str) -> None:
    script = "sleep 1000 & a=$!; b=$(setsid sleep 1000 >/dev/null & echo $!); echo $$ $a $b $PPID"
    body = f"""
    async with ProcessExecutor() as executor:
        id = await Bench(executor, SHELL).start(SHELL.shell("{script}; wait"))
        pids = await first_line(executor, id)
        {end}
        await executor.wait(id)
        print(pids, flush=True)
        await trio.sleep_forever()
    """
    with started(tmp_path, body) as node:
        pids = [int(pid) for pid in node.stdout.readline().split()]
        assert [is_alive(pid) for pid in pids] == [False] * 4


async def test_a_tasks_group_ends_with_a_killed_node(tmp_path: Path) -> None:
    body = """
    bench = Bench(ProcessExecutor(), SHELL)
    id = await bench.start(SHELL.shell("sleep 1000 & echo $$ $! $PPID; wait"))
    print(await first_line(bench.executor, id), flush=True)
    await trio.sleep_forever()
    """
    with started(tmp_path, body) as node:
        pids = [int(pid) for pid in node.stdout.readline().split()]
        assert [is_alive(pid) for pid in pids] == [True] * 3
    await until(lambda: not any(map(is_alive, pids)))


def test_no_new_privileges_is_rejected_where_unsupported(tmp_path: Path) -> None:
    body = """
    async with ProcessExecutor() as executor:
        spec = attrs.evolve(SHELL.says("x"), privileges=Privileges(no_new_privileges=True))
        try:
            await Bench(executor, SHELL).start(spec)
        except TaskRejected as error:
            print(error)
    """
    [said] = printed(tmp_path, body)
    assert said.startswith("privileges.no_new_privileges is not supported")


def test_swarm_restarts_from_disk_and_reports_missing_network_features(tmp_path: Path) -> None:
    body = """
    options = dict(listen_addr="127.0.0.1:0", state_dir="state", executor=ProcessExecutor())
    async with Cluster.init(**options) as cluster:
        await cluster.networks.create("back")
        command = ["sh", "-c", "echo at=$PYSWARM_LISTEN_ADDR; exec sleep 1000"]
        db = await cluster.services.create("db", image="host", command=command, networks=["back"])
        await db.wait_converged()
        async for line in db.logs(follow=True):
            print(line.data.decode())
            break
        [task] = await db.running()
        print("needs Linux" in str(await task.explain()))
    async with Cluster.open("state", network=TlsNetwork()) as cluster:
        print((await cluster.services.get("db")).name)
    """
    assert printed(tmp_path, body) == ["at=", "True", "db"]


def example(aliases: list[str]) -> subprocess.CompletedProcess[str]:
    [port] = free_ports(1)
    return subprocess.run(
        [*LIKENESS, str(EXAMPLE), "--port", str(port)],
        env={**os.environ, "ALIASES": " ".join(aliases)},
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


def test_one_port_answers_on_ten_nodes_once_they_have_addresses() -> None:
    hosts = [f"127.0.1.{number}" for number in range(1, 11)]
    done = example(hosts)
    assert done.returncode == 0, done.stderr
    assert [line.partition(":")[0] for line in done.stdout.splitlines()] == hosts
    assert done.stdout.count("  hello from web.") == 10


def test_missing_loopback_alias_error_shows_the_fix() -> None:
    assert "sudo ifconfig lo0 alias 127.0.1.1" in example([]).stderr
