"""One task's trouble stays with that task: each call of an executor hangs or fails in turn.

``src/pyswarm/executors/README.md`` lists the calls. Containers run in virtual time on an engine in
memory. Processes are real, and have shorter limits.
"""

import errno
import fcntl
import os
import shutil
import signal
import threading
from collections import defaultdict
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from pkgutil import resolve_name
from types import SimpleNamespace

import attrs
import pytest
import trio

from pyswarm.errors import SwarmError, TaskGone, TemporaryFailure
from pyswarm.executors import CallableExecutor, ProcessExecutor
from pyswarm.executors.container.namespaces import HOLDER_NAME
from pyswarm.model.engine import Command
from pyswarm.testing import LocalSwarm
from pyswarm.testing.executors import Bench, ShellBehaviours
from support.fake_engine import Engines, FakeEngine

HERE, THERE = "node-1", "node-2"
PROCESS = "pyswarm.executors.process"
IMPORT_HOLDER, EXECVE = "POST /images/create.fromSrc", "execve"

CALLS = [
    # The call, the step in which it is made, and whether the task can be replaced if it hangs.
    ("GET /images/.*victim", "start", True),
    ("POST /images/create.*victim", "start", True),
    ("POST /volumes/create .*victim", "start", True),
    ("POST /containers/create.*victim", "start", True),
    ("POST /containers/victim.*/start", "start", True),
    ("GET /containers/victim.*/json", "start", False),
    ("GET /containers/victim.*/json", "crash", False),
    ("GET /containers/victim.*/json", "stop", False),
    ("POST /containers/victim.*/kill", "stop", False),
    ("DELETE /containers/victim", "stop", False),
    (f"{PROCESS}.preparation.find_user", "start", True),
    ("pyswarm.executors.directories.Directories.make", "start", True),
    ("pyswarm.executors.directories.Directories.write_files", "start", True),
    (f"{PROCESS}.preparation.plan_sandbox", "start", True),
    (f"{PROCESS}.cgroups.Cgroups.make", "start", True),
    (f"{PROCESS}.preparation.Preparer.final_launch", "start", False),
    (f"{PROCESS}.supervised.kill_rest", "kill", False),
    (f"{PROCESS}.preparation.Preparer.remove", "stop", False),
    (f"{PROCESS}.volume_mounts.mount", "start", True),
    (f"{PROCESS}.preparation.Preparer.resolve", "exec", False),
    (f"{PROCESS}.executor.usage_below", "stats", False),
    (f"POST /containers/create.name={HOLDER_NAME}", "start", True),
    (f"POST /containers/{HOLDER_NAME}.*/start", "start", True),
    (f"GET /containers/{HOLDER_NAME}", "start", True),
    (f"DELETE /containers/{HOLDER_NAME}", "crash", True),
    ("GET /networks/front", "start", True),
    ("POST /networks/create", "start", True),
    ("POST /networks/.*/connect", "start", True),
    ("POST /containers/victim.*/exec", "exec", False),
    ("GET /containers/victim.*/stats", "stats", False),
    ("GET /containers/victim.*/top", "top", False),
    ("GET /containers/victim.*/logs", "logs", False),
    ("GET /containers/victim.*/archive", "copy", False),
    (IMPORT_HOLDER, "start", True),
    ("DELETE /networks/front", "stop", False),
    (EXECVE, "start", True),
]
QUICK = [CALLS[3], CALLS[4], CALLS[5], CALLS[13]]
QUERIES = {
    "exec": lambda executor, id: executor.execute(id, Command(argv=("true",))),
    "stats": lambda executor, id: executor.stats(id),
    "top": lambda executor, id: executor.processes(id),
    "logs": lambda executor, id: anext(executor.logs(id)),
    "copy": lambda executor, id: anext(executor.copy_out(id, "/v")),
}
TMPFS = "source=vv,target=/mnt,volume-driver=local,volume-opt=type=tmpfs,volume-opt=device=tmpfs"


class Containers:
    def __init__(self):
        self.engines = Engines(fail_stuck_starts=True, pull_idle_timeout=90)
        self.swarm = LocalSwarm(
            1, 1, executor=self.engines.executor, virtual_time=True, heartbeat_period=5
        )
        self.poll_s = 1

    def options(self, name):
        return {"image": f"{name}:1", "mounts": [f"source={name},target=/v,volume-label=a=b"]}

    def executor(self):
        return self.engines[HERE].executor

    def give_victim_a_holder(self, patch):
        """A swarm in virtual time has no overlay networks, for which tasks would get holders."""
        real = self.executor().prepare

        async def attach(namespace):
            return SimpleNamespace(address="10.0.0.2")

        async def prepare(task):
            await real(attrs.evolve(task, attach=attach) if task.service_name == "victim" else task)

        patch(self.executor(), "prepare", prepare)
        patch(type(self.executor().client.address), "owner", (0, 0))
        patch("pyswarm.executors.container.namespaces._runs_program", lambda *_: True)

    def inject(self, call, how):
        self.engines[HERE].faults[call] = how

    async def wait_reached(self):
        await trio.sleep(1)

    def crash(self, task):
        self.engines[HERE].end(task.value.container_id)

    def repair(self):
        self.engines[HERE].faults.clear()


class Processes:
    def __init__(self, monkeypatch, fail_stuck_starts=True):
        self.executors = defaultdict(lambda: ProcessExecutor(fail_stuck_starts=fail_stuck_starts))
        self.swarm = LocalSwarm(
            1, 1, executor=lambda name: self.executors[name], heartbeat_period=5
        )
        self.poll_s, self.patch = 0.05, monkeypatch.setattr
        self.repaired, self.reached = threading.Event(), threading.Event()
        self.patch("pyswarm.executors.guard.HANG_S", 0.2)
        self.patch(f"{PROCESS}.executor.PATIENCE_S", 0.1)
        self.patch("pyswarm._api.sdk.backends.local.startup.CHECK_EVERY_S", 0.2)

    def options(self, name):
        return {"command": ["sleep", "999"]}

    def executor(self):
        return self.executors[HERE]

    def inject(self, call, how):
        real = resolve_name(call)

        def broken_once(*args, **kwargs):
            if not self.reached.is_set():
                self.patch("pyswarm.executors.guard.START_TIMEOUT_S", 90)
                self.reached.set()
                if how == "fails":
                    raise OSError(errno.EIO, "input/output error")
                self.repaired.wait()
            return real(*args, **kwargs)

        self.patch("pyswarm.executors.guard.START_TIMEOUT_S", 2)
        self.patch(call, broken_once)

    async def wait_reached(self):
        assert await trio.to_thread.run_sync(self.reached.wait, 60)

    def crash(self, task):
        os.kill(task.value.pid, signal.SIGKILL)

    def repair(self):
        self.repaired.set()


class BlockedProgram(Processes):
    """The kernel refuses to execute a file that is open for writing, and waits for the holder of a
    lease on it. Only one node has this file."""

    def __init__(self, monkeypatch, directory):
        super().__init__(monkeypatch)
        self.program = directory / HERE / "sleep"
        self.program.parent.mkdir()
        shutil.copy(shutil.which("sleep"), self.program)
        self.env = {"PATH": f"{directory}/{{{{.Node.Hostname}}}}:{os.defpath}"}

    def options(self, name):
        return super().options(name) | ({"env": self.env} if name == "victim" else {})

    def inject(self, call, how):
        self.patch("pyswarm.executors.guard.START_TIMEOUT_S", 2)
        self.file = self.program.open("rb" if how == "hangs" else "ab")
        if how == "hangs":
            fcntl.fcntl(self.file, fcntl.F_SETSIG, signal.SIGURG)  # it is ignored, unlike SIGIO
            fcntl.fcntl(self.file, fcntl.F_SETLEASE, fcntl.F_WRLCK)

    async def wait_reached(self):
        while not any(task.err for task in await self.swarm[HERE].tasks.list()):
            if fcntl.fcntl(self.file, fcntl.F_GETLEASE) == fcntl.F_RDLCK:
                break  # the kernel is asking for the lease
            await trio.sleep(self.poll_s)
        self.patch("pyswarm.executors.guard.START_TIMEOUT_S", 90)

    def repair(self):
        self.file.close()


@asynccontextmanager
async def running(backend):
    async with backend.swarm as swarm:
        try:
            yield swarm[HERE]
        finally:
            backend.repair()


@pytest.mark.parametrize(
    ("call", "step", "is_replaced", "how"),
    [
        pytest.param(*row, how, marks=() if how == "hangs" and row in QUICK else pytest.mark.long)
        for row in CALLS
        for how in ("hangs", "fails")
    ],
)
async def test_other_tasks_go_on_and_the_stuck_one_is_named(
    monkeypatch, tmp_path, caplog, call, step, is_replaced, how
):
    has_holder = HOLDER_NAME in call or call == IMPORT_HOLDER
    if os.geteuid() and (has_holder or call.endswith(".mount")):
        pytest.skip("holders and mounts need root")
    if call == EXECVE:
        if not hasattr(fcntl, "F_SETLEASE"):
            pytest.skip("leases need Linux")
        backend = BlockedProgram(monkeypatch, tmp_path)
    else:
        backend = Processes(monkeypatch) if call.startswith("pyswarm") else Containers()

    async def until(condition):
        with trio.fail_at(deadline):
            while not await condition():  # noqa: ASYNC110
                await trio.sleep(backend.poll_s)

    async def create(name, **options):
        return await cluster.services.create(name, **backend.options(name), **options)

    async def is_named():
        problems = (await cluster.health()).problems
        return any("victim.1" in p.message and f"node {HERE}" in p.message for p in problems)

    async def is_restarted():
        return [task for task in await other.running() if task.id != first.id]

    async def has_stopped():
        return not await other.tasks()

    async def has_successor():
        return [new for new in await victim.running() if new.id != task.id]

    async def query():
        with suppress(SwarmError, OSError):
            await QUERIES[step](backend.executor(), task.id)

    async with running(backend) as cluster, trio.open_nursery() as queries:
        deadline = trio.current_time() + 120
        options = {"affinities": {f"node.hostname=={HERE}": 1}, "restart_delay": 0.1}
        if has_holder:
            backend.give_victim_a_holder(monkeypatch.setattr)
        elif call.endswith(".mount"):
            options["mounts"] = [TMPFS]
        elif "/networks" in call:
            options["networks"] = ["front", "back"]
            for name in options["networks"]:
                await cluster.networks.create(name, driver="bridge")
        if step == "start":
            backend.inject(call, how)
        victim = await create("victim", **options)
        if step != "start":
            await until(victim.running)
            [task] = await victim.running()
            backend.inject(call, how)
            if step == "kill":  # the node itself must then find and kill the task's processes
                os.kill(os.getsid(task.value.pid), signal.SIGKILL)
                await backend.wait_reached()
            if step == "crash":
                backend.crash(task)
            elif step in QUERIES:
                queries.start_soon(query)
            else:
                await victim.remove()
        await backend.wait_reached()

        other = await create("other", constraints=[f"node.hostname=={HERE}"], restart_delay=0)
        await until(other.running)
        [first] = await other.running()
        backend.crash(first)
        await until(is_restarted)
        await other.scale(0)
        await until(has_stopped)

        if step in QUERIES:  # only the caller waits
            assert [one.id for one in await victim.running()] == [task.id]
            backend.repair()
            queries.cancel_scope.cancel()
            return
        if step == "crash" and is_replaced:
            await until(has_successor)
            return
        if (call, how) == ("DELETE /networks/front", "fails"):  # the task itself is gone
            assert "the engine keeps the network front" in caplog.text
        elif how == "hangs" or step == "start" or isinstance(backend, Containers):
            await until(is_named)  # the other faults pass with the next attempt
        if is_replaced:
            await until(victim.running)
            [task] = await victim.running()
            assert how == "fails" or task.node_id == backend.swarm[THERE].node_id
        if isinstance(backend, Containers):
            assert len(backend.engines.times("start", "victim")) == 1


@pytest.mark.parametrize("call", ["find_user", "Preparer.final_launch"])
async def test_by_default_a_process_may_take_any_time_to_start(monkeypatch, call):
    backend = Processes(monkeypatch)
    backend.executors.default_factory = ProcessExecutor
    async with running(backend) as cluster:
        backend.inject(f"{PROCESS}.preparation.{call}", "hangs")
        monkeypatch.setattr("pyswarm.executors.guard.START_TIMEOUT_S", 0.1)
        web = await cluster.services.create("web", command=["sleep", "999"])
        await backend.wait_reached()
        await trio.sleep(0.5)
        backend.repair()
        await web.wait_converged(timeout=60)
        assert [task.err for task in await web.tasks()] == [""]


@pytest.mark.long
async def test_a_process_whose_start_has_no_time_limit_is_named_and_can_be_stopped(monkeypatch):
    async with running(backend := Processes(monkeypatch, fail_stuck_starts=False)) as cluster:
        backend.inject(f"{PROCESS}.preparation.find_user", "hangs")
        web = await cluster.services.create("web", command=["true"])
        with trio.fail_after(60):
            while "task-stuck" not in repr(await cluster.health()):  # noqa: ASYNC110
                await trio.sleep(backend.poll_s)
            assert [task.err for task in await web.tasks()] == [""]
            await web.scale(0)
            while await web.tasks():  # noqa: ASYNC110
                await trio.sleep(backend.poll_s)


@pytest.mark.parametrize("how", ["away", "hangs"])
async def test_a_stop_after_an_outage_has_its_signal_and_grace_period(how):
    async with running(backend := Containers()) as cluster:
        here, engine = [f"node.hostname=={HERE}"], backend.engines[HERE]
        deaf = await cluster.services.create(
            "deaf", image="app:1", constraints=here, stop_grace_period=3
        )
        await deaf.wait_converged()
        engine.is_away, engine.faults = how == "away", {".": "hangs"}
        await deaf.scale(0)
        await trio.sleep(17)
        engine.is_away, engine.faults = False, {}
        await trio.sleep(70)
        [asked], [killed] = (backend.engines.times(name, "deaf") for name in ("SIGTERM", "SIGKILL"))
        assert killed - asked >= 3


async def test_a_hanging_containerd_is_an_outage_until_it_answers(caplog):
    async with running(backend := Containers()) as cluster:
        backend.engines[HERE].executor.client.lacks = ("LiveRestoreEnabled",)
        backend.inject("GET /(version|info)", "hangs")
        await trio.sleep(70)
        assert "containerd or runc hangs" in str((await cluster.health()).problems)
        backend.repair()
        await trio.sleep(40)
        assert not (await cluster.health()).problems
        assert "live-restore" not in caplog.text


async def test_a_container_that_a_power_cut_has_ended_is_not_blamed():
    engine = FakeEngine(HERE)
    engine.containers["web"] = {"Id": "web", "State": {"Status": "exited", "ExitCode": 255}}
    async with engine.executor as executor:
        await executor._adopt("task", "web")
        with pytest.raises(TaskGone):  # the agent reports that as "node restarted"
            await executor.wait("task")


async def test_the_holder_of_a_pruned_container_is_removed():
    async with (engine := FakeEngine(HERE)).executor as executor:
        bench = Bench(executor, ShellBehaviours("app:1"))
        await executor.prepare(task := bench.task(bench.behaviours.exits(0)))
        engine.containers, executor._namespaces._holders[task.id] = {"holder": {}}, "holder"
        with pytest.raises(TaskGone):
            await executor.start(task.id)
        assert not engine.containers


async def test_a_program_that_exits_with_255_while_its_node_is_away_keeps_its_code():
    engine, now = FakeEngine(HERE), datetime.now(UTC).isoformat()
    state = {"Status": "exited", "ExitCode": 255, "StartedAt": now}
    engine.containers["web"] = {"Id": "web", "State": state}
    async with engine.executor as executor:
        await executor._adopt("task", "web")
        assert (await executor.wait("task")).code == 255


async def test_a_task_is_terminated_if_a_custom_executor_can_never_shut_it_down():
    ended = trio.Event()

    async def serve(task):
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    class Executor(CallableExecutor):
        async def shutdown(self, task_id):
            raise TemporaryFailure("the guest does not answer")

    async with LocalSwarm(
        1, 0, executor=lambda _: Executor({"serve": serve}, own_thread=False), virtual_time=True
    ) as swarm:
        web = await swarm[HERE].services.create("web", image="serve")
        await web.wait_converged(timeout=60)
        await web.scale(0)
        await trio.sleep(20)
        has_ended = ended.is_set()
        del Executor.shutdown  # so that the swarm can close in any case
        assert has_ended
