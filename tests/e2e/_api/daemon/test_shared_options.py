"""A shared node takes the options of a reloaded worker, and refuses other differing processes."""

import json
import os
import signal
import stat
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from urllib.request import urlopen
from uuid import UUID, uuid4

import pytest
import trio

from pyswarm import BackupPolicy, CallableExecutor, Cluster, FailedPrecondition, ProcessExecutor
from pyswarm._api.control import shared_options
from pyswarm._api.control.shared_options import SharedOptions, is_replacement_wanted
from support.swarms import WAIT_S, free_ports


class Quota:
    def __init__(self, limit):
        self._limit, self.created_at, self.seen = limit, time.time_ns(), []

    def __call__(self, spec):
        self.seen.append(spec)


class Audit:
    def __init__(self, client=None, limit=0):
        self.limit = limit

    @property
    def client(self):
        raise RuntimeError("not connected yet")


@dataclass
class RateLimit:
    limits: list = field(default_factory=list)
    window_start: int = field(default_factory=time.monotonic_ns)
    id: UUID = field(default_factory=uuid4)


class Deferred:
    def __init__(self, limit: OnlyForTypeCheckers):  # noqa: F821
        self.limit = limit


def capped(limit):
    return lambda spec: limit and None


def shared(directory, **options):
    return Cluster.open_or_init(directory, shared=True, executor=CallableExecutor(), **options)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(shared_options, "REFUSE_AFTER_S", 0)


@pytest.mark.parametrize("own_process", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_process_with_other_options_is_refused(tmp_path, impatient, own_process):
    async with shared(tmp_path, own_process=own_process) as first:
        for name, value in ("labels", {"zone": "a"}), ("own_process", not own_process):
            with pytest.raises(FailedPrecondition, match=f"other options .*: {name}"):
                await shared(tmp_path, **{"own_process": own_process, name: value}).start()
        async with shared(tmp_path, own_process=own_process, labels={}, backup=None) as second:
            assert second.node_id == first.node_id


async def test_a_process_with_other_options_starts_once_the_others_have_left(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_options, "YIELD_S", 0.1)
    monkeypatch.setattr(shared_options, "REFUSE_AFTER_S", WAIT_S)

    async def start_new():
        async with shared(tmp_path, name="new") as new:
            assert (await new.status()).node_id == node_id

    async with trio.open_nursery() as nursery, shared(tmp_path, name="old") as old:
        node_id = old.node_id
        nursery.start_soon(start_new)
        await trio.sleep(0.1)


@pytest.mark.parametrize("own_process", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_only_the_nodes_user_can_open_its_sockets(tmp_path, own_process):
    async with shared(tmp_path, own_process=own_process):
        modes = [stat.S_IMODE(path.stat().st_mode) for path in tmp_path.glob("*.sock")]
    assert modes == [0o600] * (1 + own_process)


@pytest.mark.parametrize(
    "option",
    [
        lambda n: [Quota(n)],
        lambda n: [Audit(limit=n)],
        lambda n: [RateLimit([n])],
        lambda n: [Deferred(n)],
        lambda n: [capped(n)],
        lambda n: [partial(capped, n)],
        lambda n: [Quota(n).__call__],
        lambda n: {"zones": {"a", "b", str(n)}},
        lambda n: BackupPolicy(f"/backups/{n}", secret="s" * 43),
        lambda n: ProcessExecutor(hostname=str(n)),
        lambda n: CallableExecutor({"job": capped(n)}),
    ],
)
async def test_options_are_compared_by_their_arguments(tmp_path, impatient, option):
    first, equal, other = (
        SharedOptions({"state_dir": tmp_path, "option": option(n)}) for n in (1, 1, 2)
    )
    assert first.may_start()
    equal.note_running()
    assert equal.has_joined
    with pytest.raises(FailedPrecondition, match="passes: option"):
        other.note_running()


async def test_only_a_newer_worker_of_a_known_server_replaces_the_node(tmp_path, impatient):
    def worker(name, server, started_at):
        options = SharedOptions({"state_dir": tmp_path, "own_process": True, "name": name})
        options.server_pid, options._started_at = server, started_at
        return options

    def joins(options):
        options.note_running()
        return options.has_joined and not is_replacement_wanted(tmp_path)

    web, queue, stranger = 1 << 23, 1 << 24, 1 << 25  # no process has these ids
    old = worker("old", web, 1)
    assert old.may_start() and joins(worker("old", queue, 2))
    for server in (0, stranger):
        with pytest.raises(FailedPrecondition):
            worker("new", server, 3).note_running()
    assert not joins(new := worker("new", web, 5)) and is_replacement_wanted(tmp_path)
    assert not old.may_start() and new.may_start() and old.is_outdated()
    assert joins(worker("old", web, 4)) and joins(worker("old", queue, 6))
    assert not joins(rollback := worker("old", web, 7)) and rollback.may_start()


APPLICATION = """
import asyncio, json, os, pathlib
from pyswarm.blocking import Cluster

release = pathlib.Path("release").read_text()
options = {"labels": {"release": release}, "publish_addr": "x" if release == "broken" else None}
cluster = Cluster.open_or_init("state", shared=True, own_process=True, **options).start()

def report():
    node = cluster.nodes.get(cluster.node_id).value
    return json.dumps([release, node.description.engine_labels["release"]]).encode()

def wsgi(environ, start_response):
    body = report()
    start_response("200 OK", [])
    return [body]

async def asgi(scope, receive, send):
    body = await asyncio.to_thread(report)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})
"""
LOGGING = "import logging; logging.basicConfig(level=logging.INFO, filename='log')\n"


@contextmanager
def running(directory, *arguments, **options):
    env = os.environ | {"HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
    command = [sys.executable, *arguments]
    with subprocess.Popen(command, cwd=directory, env=env, text=True, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
    eventually(lambda: not (directory / "state" / "process.sock").exists())


def eventually(condition):
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "gunicorn --workers 2 --timeout 120 --bind 127.0.0.1:{port} app:wsgi",
        "uvicorn --workers 2 --timeout-worker-healthcheck 120 --lifespan off "
        "--host 127.0.0.1 --port {port} app:asgi",
    ],
    ids=["gunicorn", "uvicorn"],
)
def test_a_reload_restarts_the_node_once_with_the_new_options(tmp_path, command):
    pytest.importorskip(command.split()[0])
    (port,) = free_ports(1)
    (tmp_path / "app.py").write_text(LOGGING + APPLICATION)
    (tmp_path / "release").write_text("1")

    def serves(release):
        with suppress(OSError), urlopen(f"http://127.0.0.1:{port}/", timeout=WAIT_S) as answer:
            return json.load(answer) == [release, release]

    with running(tmp_path, "-m", *command.format(port=port).split()) as server:
        eventually(partial(serves, "1"))
        (tmp_path / "release").write_text("2")
        server.send_signal(signal.SIGHUP)
        eventually(lambda: all(serves("2") for _ in range(20)))
        assert server.poll() is None
    assert (tmp_path / "log").read_text().count("process.started") == 2


SERVER = """
import os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: os.killpg(0, signal.SIGINT))
for line in sys.stdin:
    if os.fork() == 0:
        try:
            import app, time
        except Exception as error:
            print(type(error).__name__, flush=True)
            os._exit(0)
        while True:
            with open("reports", "ab") as file:
                file.write(app.report() + b"\\n")
            time.sleep(0.1)
"""


@pytest.mark.long
@pytest.mark.usefixtures("default_sigint")
def test_old_workers_follow_the_new_options_and_survive_broken_ones(tmp_path):
    (tmp_path / "app.py").write_text(LOGGING + APPLICATION)
    reports = tmp_path / "reports"
    reports.touch()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}

    def start_worker(release):
        (tmp_path / "release").write_text(release)
        print(file=server.stdin, flush=True)

    def wait_for(*expected):
        reports.write_text("")
        eventually(lambda: all(json.dumps(one) in reports.read_text() for one in expected))

    with running(tmp_path, "-c", SERVER, start_new_session=True, **pipes) as server:
        start_worker("1")
        wait_for(["1", "1"])
        start_worker("broken")
        assert server.stdout.readline() == "InvalidArgument\n"
        wait_for(["1", "1"])
        start_worker("2")
        wait_for(["1", "2"], ["2", "2"])
        time.sleep(2 * shared_options.YIELD_S)
        wait_for(["1", "2"], ["2", "2"])
    assert (tmp_path / "log").read_text().count("process.replaced") == 2
