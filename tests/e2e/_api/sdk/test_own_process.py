"""``own_process=True``: the node runs in a child process that lives as long as its clients."""

from __future__ import annotations

import asyncio
import logging
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest
import trio
from prometheus_client import CollectorRegistry

import pyswarm
from pyswarm import CallableExecutor, MemoryNetwork, ProcessExecutor, errors
from pyswarm._io.observe import Counters
from pyswarm.blocking import Cluster
from pyswarm.storage import MemoryDirectory
from support import node_parts

WAIT_S = 60

APPLICATION = """
import logging, sys
{prelude}
print("main runs", flush=True)
from pyswarm.blocking import Cluster

logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="log %(message)s")
with Cluster.open_or_init(sys.argv[1], own_process=True, shared={shared}) as cluster:
    cluster.wait_ready()
    print("ready", cluster.node_id, flush=True)
    for line in sys.stdin:
        print("result", eval(line), flush=True)
"""


def eventually(condition: Callable[[], object]):
    deadline = time.monotonic() + WAIT_S
    while not (found := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.02)
    return found


def node_processes(parent: int | None = None) -> list[psutil.Process]:
    children = psutil.Process(parent).children()
    return [one for one in children if is_alive(one) and "daemon.child" in str(one.cmdline())]


def is_alive(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def events(caplog: pytest.LogCaptureFixture, name: str) -> list[logging.LogRecord]:
    return [one for one in caplog.records if getattr(one, "event", "") == name]


class Application:
    """A program that uses a node, and evaluates each line of its input."""

    def __init__(self, directory: Path, *, shared: bool, prelude: str = "") -> None:
        script = directory / "application.py"
        script.write_text(APPLICATION.format(shared=shared, prelude=prelude))
        command = [sys.executable, script, directory / "state"]
        self.process = subprocess.Popen(command, stdin=-1, stdout=-1, text=True)
        self.lines: list[str] = []
        self.node_id = ""

    def read(self, prefix: str) -> str:
        for line in self.process.stdout:
            self.lines.append(line.strip())
            if line.startswith(prefix):
                return line.removeprefix(prefix).strip()
        raise AssertionError(f"the application ended after {self.lines}")

    def evaluate(self, expression: str) -> str:
        print(expression, file=self.process.stdin, flush=True)
        return self.read("result")

    def stop(self) -> None:
        self.process.communicate(timeout=WAIT_S)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Application]]:
    with ExitStack() as stack:

        def start(**options) -> Application:
            application = Application(tmp_path, **options)
            stack.enter_context(application.process)
            stack.callback(application.process.kill)
            application.node_id = application.read("ready")
            return application

        yield start


@pytest.fixture(autouse=True)
def temporary(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch):
    directory = tmp_path_factory.mktemp("temporary")
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    monkeypatch.setenv("TMPDIR", str(directory))
    yield directory
    assert not node_processes()


@pytest.mark.long
@pytest.mark.parametrize("own_process", [False, True])
async def test_streams_end_quietly_when_the_cluster_is_closed(own_process, caplog):
    @dataclass
    class Flag:
        is_on: bool

    async def read(stream, task_status):
        async with stream:
            task_status.started()
            async for _ in stream:
                pass

    node = pyswarm.Cluster.init(own_process=own_process)
    async with trio.open_nursery() as nursery, node as cluster:
        await nursery.start(read, cluster.objects(Flag).watch())
        await nursery.start(read, cluster.events())
        await cluster.objects(Flag).create("flag", Flag(True))
        assert cluster.is_leader
    assert not cluster.is_leader
    assert "watch.waiting" not in caplog.text


@pytest.mark.long
def test_importable_parts_run_in_the_child_and_report_to_the_application(caplog, temporary):
    caplog.set_level(logging.INFO)
    observer, executor = Counters(), CallableExecutor()
    executor.register("task", node_parts.asyncio_task)

    async def main() -> None:
        async with pyswarm.Cluster.init(
            own_process=True,
            executor=executor,
            observer=observer,
            admission=[node_parts.noisy_admission],
            filters=[node_parts.Excluding("excluded")],
            strategy="binpack",
        ) as cluster:
            (child,) = node_processes()
            assert cluster.is_leader
            web = await cluster.services.create("web", image="task")
            assert web.spec.labels == {"pid": str(child.pid)}
            async with web.logs(follow=True) as lines:
                assert (await anext(lines)).text == f"pid {child.pid}"
            excluded = await cluster.services.create("excluded", image="task")
            assert isinstance(
                await excluded.wait_converged(timeout=WAIT_S, check=False), pyswarm.Blocked
            )
            registry = CollectorRegistry()
            registry.register(cluster.collector())
            assert registry.get_sample_value("swarm_manager_services_total") == 2
            assert registry.get_sample_value("pyswarm_service_tasks_wanted", {"service": "web"})
            assert len(await asyncio.gather(*(web.refresh() for _ in range(2100)))) == 2100
            with pytest.raises(errors.FailedPrecondition, match="own_process"):
                cluster.secrets.register_driver("vault", print)

    asyncio.run(main())
    assert "admitting web" in caplog.messages
    assert events(caplog, "process.started")[0].fields["restart"] is False
    assert any(name.startswith("events.") for name in observer.values)
    assert list(temporary.iterdir()) == []


@pytest.mark.long
def test_a_killed_node_is_restarted_with_its_state_and_its_latest_unlock_key(caplog):
    with (
        Cluster.init(own_process=True, autolock=True) as cluster,
        cluster.lock("a", ttl=120) as lease,
    ):
        cluster.configs.create("kept", b"1")
        node_id, key = cluster.node_id, cluster.rotate_unlock_key()
        (child,) = node_processes()
        child.kill()
        assert cluster.configs.get("kept").data() == b"1"
        assert (cluster.node_id, cluster.unlock_key()) == (node_id, key)
        lease.cluster.configs.create("fenced", b"2")
    (ended,) = events(caplog, "process.ended")
    assert ended.fields == {"pid": child.pid, "reason": "was killed by signal 9"}


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"filters": [lambda task, node: True]}, "filters.*a lambda"),
        ({"executor": CallableExecutor({"a": lambda task: None})}, "executor.*a lambda"),
        ({"admission": [threading.Lock().acquire]}, "admission.*cannot pickle"),
        ({"network": MemoryNetwork()}, "network.*nodes of one process"),
        ({"state_dir": MemoryDirectory()}, "state_dir.*only in this process"),
    ],
)
def test_a_part_that_cannot_reach_the_child_is_refused_with_the_reason(options, reason):
    with pytest.raises(errors.InvalidArgument, match=reason):
        Cluster.init(own_process=True, **options)


@pytest.mark.long
@pytest.mark.parametrize(("options", "is_tuned"), [({}, True), ({"tune_gc": False}, False)])
def test_the_child_tunes_its_garbage_collector_by_default(options, is_tuned):
    admission = [node_parts.label_with_gc_threshold]
    with Cluster.init(own_process=True, admission=admission, **options) as cluster:
        service = cluster.services.create("idle", command=["true"], replicas=0)
        assert (service.spec.labels["threshold"] == "3000") is is_tuned


def test_a_function_of_the_main_program_is_refused(monkeypatch):
    monkeypatch.setattr(node_parts.noisy_admission, "__module__", "__main__")
    with pytest.raises(errors.InvalidArgument, match="noisy_admission is defined in __main__"):
        Cluster.init(own_process=True, admission=[node_parts.noisy_admission])


@pytest.mark.long
def test_an_error_of_the_start_keeps_its_class(tmp_path, temporary):
    with pytest.raises(errors.FailedPrecondition, match="no node"):
        Cluster.open(tmp_path, own_process=True).start()
    assert list(temporary.iterdir()) == []


@pytest.mark.long
def test_a_child_that_dies_while_it_starts_is_reported():
    with pytest.raises(errors.Unavailable, match="exited with status 7"):
        Cluster.init(own_process=True, filters=[node_parts.KillsItsReader()]).start()


@pytest.mark.long
@pytest.mark.parametrize("delay_s", [0.01, 0.7])
async def test_a_cancelled_start_leaves_nothing(delay_s, temporary):
    with trio.move_on_after(delay_s):
        async with pyswarm.Cluster.init(own_process=True):
            await trio.sleep_forever()
    assert list(temporary.iterdir()) == []


@pytest.mark.long
def test_a_joined_node_is_restarted_and_shows_its_role_without_a_call(tmp_path):
    with Cluster.init(listen_addr="127.0.0.1:0", executor=CallableExecutor()) as first:
        options = {"listen_addr": "127.0.0.1:0", "executor": ProcessExecutor(cpus=7)}
        with Cluster.join(first.addr, first.join_token(), own_process=True, **options) as second:
            assert not second.is_manager
            node_processes()[0].kill()
            assert second.status().node_id == second.node_id
            node = first.nodes.get(second.node_id)
            assert node.description.resources.nano_cpus == 7 * 10**9
            node.promote()
            eventually(lambda: second.is_manager)
            assert len(first.nodes.list()) == 2
            node.demote()
            eventually(lambda: not second.is_manager)


@pytest.mark.long
def test_the_node_and_its_tasks_end_with_a_killed_application(start, temporary):
    application = start(shared=False)
    create = "cluster.services.create('a', command=['sleep', '600']).wait_converged().tasks[0].pid"
    task = psutil.Process(int(application.evaluate(create)))
    (child,) = node_processes(application.process.pid)
    application.process.kill()
    successor = start(shared=False)  # at once, as a service manager would
    assert successor.node_id == application.node_id
    eventually(lambda: not is_alive(child) and not is_alive(task))
    assert application.lines.count("main runs") == 1
    successor.stop()
    assert list(temporary.iterdir()) == []


@pytest.mark.long
def test_a_shared_node_outlives_its_starter_and_ends_with_its_last_client(start):
    first, second, third = (start(shared=True) for _ in range(3))
    create = "cluster.services.create('a', command=['sleep', '600']).wait_converged().tasks[0].pid"
    task = psutil.Process(int(second.evaluate(create)))
    (child,) = node_processes(first.process.pid)
    first.stop()
    second.process.kill()
    assert third.evaluate("cluster.tasks.running()[0].pid") == str(task.pid)
    assert is_alive(child)
    child.send_signal(signal.SIGKILL)
    assert third.evaluate("cluster.services.get('a').name") == "a"
    (child,) = node_processes(third.process.pid)
    third.stop()
    assert not is_alive(child)


@pytest.mark.long
def test_a_shared_node_waits_for_the_next_worker_of_a_server(tmp_path):
    program = """if True:
        import os, sys
        from pyswarm.blocking import Cluster

        for _ in range(2):
            if (pid := os.fork()) == 0:
                with Cluster.open_or_init(sys.argv[1], shared=True, own_process=True) as cluster:
                    service = cluster.services.apply("a", command=["sleep", "600"])
                    print(service.wait_converged().tasks[0].pid, flush=True)
                os._exit(0)
            os.waitpid(pid, 0)
    """
    before, after = subprocess.check_output([sys.executable, "-c", program, tmp_path]).split()
    assert before == after
    eventually(lambda: not (tmp_path / "process.sock").exists())
    assert not psutil.pid_exists(int(after))


@pytest.mark.release
def test_a_process_with_gevent_uses_a_node_in_its_own_process(start):
    pytest.importorskip("gevent")
    prelude = """
from gevent import monkey; monkey.patch_all()
import gevent, gevent.fileobject, signal
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
sys.stdin = gevent.fileobject.FileObject(0)

def increment(cluster, counter):
    with cluster.lock("counter"):
        before = counter[0]
        gevent.sleep(0.01)
        counter[0] = before + 1

def count(cluster):
    counter = [0]
    gevent.joinall([gevent.spawn(increment, cluster, counter) for _ in range(10)], raise_error=True)
    return counter[0]
"""
    application = start(shared=True, prelude=prelude)
    assert application.evaluate("count(cluster)") == "10"
    assert application.evaluate("cluster.run(['echo', 'hi']).stdout.strip()") == "hi"
    assert application.evaluate("signal.getsignal(2) is signal.default_int_handler") == "True"
    node_processes(application.process.pid)[0].kill()
    assert application.evaluate("count(cluster)") == "10"
    application.stop()
    assert application.process.returncode == 0


@pytest.mark.release
@pytest.mark.parametrize(
    ("first", "way_out"),
    [("", "own_process=True"), ("import trio", "before other imports")],
)
def test_unsupported_use_under_gevent_suggests_an_alternative(first, way_out):
    pytest.importorskip("gevent")
    program = f"""{first}
from gevent import monkey; monkey.patch_all()
from pyswarm.blocking import Cluster
Cluster.init().start()"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "gevent" in done.stderr.splitlines()[-2]
    assert way_out in done.stderr.splitlines()[-1]


@pytest.mark.long
def test_a_late_node_is_not_advised_to_get_the_process_that_it_has(caplog) -> None:
    with Cluster.init(own_process=True):
        (process,) = node_processes()

        def delay() -> list[logging.LogRecord]:
            process.suspend()
            time.sleep(0.6)
            process.resume()
            time.sleep(0.2)
            return events(caplog, "loop.late")

        assert "own_process" not in eventually(delay)[0].fields["hint"]
