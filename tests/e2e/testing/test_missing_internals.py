"""A library that lacks a private name fails the feature that needs it, and nothing else."""

import asyncio
import platform
import re
import sys
from functools import partial
from importlib.metadata import version
from types import ModuleType, SimpleNamespace

import pytest
import trio

from pyswarm import CallableExecutor, Cluster, blocking
from pyswarm._io import internals
from pyswarm._io.host import wsgi_servers
from pyswarm.errors import Unimplemented
from pyswarm.testing import LocalSwarm, VirtualEventLoop

RELEASES = {"trio": f"trio {trio.__version__}", "asyncio": f"Python {platform.python_version()}"}


def remove_name(monkeypatch, feature, module, name):
    """Let ``feature`` need a name that does not exist. A real name cannot be removed, because its
    library uses it too. Return a pattern for the error."""
    monkeypatch.setitem(internals.NEEDS, feature, {module: name})
    library = module.partition(".")[0]
    release = RELEASES.get(library) or f"{library} {version(library)}"
    return re.escape(f"{feature} does not work with {release}, which lacks {module}.{name}")


async def use_swarm(fault=None, *, virtual_time=False, sleep=trio.sleep):
    async with LocalSwarm(1, 0, virtual_time=virtual_time) as swarm:
        await swarm.run_on_managers(partial(wait, sleep))
        await swarm["node-1"].configs.create("works", b"yes")
        if fault == "crash":
            await swarm.crash("node-1")
        elif fault == "pause":
            await swarm.pause("node-1", 0.01)


async def wait(sleep, cluster):
    await sleep(3600)


def in_trio(fault=None, *, virtual_time=False):
    trio.run(partial(use_swarm, fault, virtual_time=virtual_time))


def in_asyncio(fault=None, *, virtual_time=False):
    with asyncio.Runner(loop_factory=VirtualEventLoop if virtual_time else None) as runner:
        runner.run(use_swarm(fault, virtual_time=virtual_time, sleep=asyncio.sleep))


@pytest.mark.parametrize(
    ("feature", "module", "run", "fault", "virtual_time"),
    [
        (internals.VIRTUAL_TIME, "trio._core._run", in_trio, None, True),
        (internals.VIRTUAL_TIME, "trio._core._run", in_asyncio, None, True),
        (internals.VIRTUAL_LOOP, "asyncio", in_asyncio, None, True),
        (internals.CRASHES, "trio._core._run", in_trio, "crash", True),
        (internals.CRASHES, "trio._core._run", in_trio, "crash", False),
        (internals.ASYNCIO_CRASHES, "asyncio", in_asyncio, "crash", True),
        (internals.PAUSES, "trio._core._run", in_trio, "pause", True),
        (internals.PAUSES, "trio._core._run", in_trio, "pause", False),
        (internals.ASYNCIO_PAUSES, "asyncio", in_asyncio, "pause", False),
    ],
)
def test_a_swarm_names_the_version_and_what_it_lacks(
    monkeypatch, feature, module, run, fault, virtual_time
):
    error = remove_name(monkeypatch, feature, module, "Task._renamed")
    with pytest.raises(Unimplemented, match=error):
        run(fault, virtual_time=virtual_time)


@pytest.mark.parametrize("run", [in_trio, in_asyncio])
def test_a_swarm_without_faults_in_real_time_needs_no_private_name(monkeypatch, run):
    monkeypatch.delitem(sys.modules, "freezegun", raising=False)
    for feature in internals.NEEDS:
        remove_name(monkeypatch, feature, "trio._renamed", "name")
    run()


@pytest.mark.parametrize(
    ("module", "name"),
    [
        ("trio._core._renamed", "Task"),
        ("trio._core._run", "_renamed"),
        ("trio._core._run", "Renamed._counter"),
        ("trio._core._run", "checkpoint_if_cancelled:renamed"),
    ],
)
def test_each_kind_of_name_is_checked(monkeypatch, module, name):
    with pytest.raises(Unimplemented, match=remove_name(monkeypatch, "a feature", module, name)):
        internals.require("a feature")


def test_freezegun_is_refused_each_time_if_the_clock_cannot_be_replaced(monkeypatch):
    monkeypatch.setitem(sys.modules, "freezegun", ModuleType("freezegun"))
    error = remove_name(monkeypatch, internals.FREEZEGUN, "trio._core._run", "Runner.renamed")

    async def main():
        for _ in range(2):
            with pytest.raises(Unimplemented, match=error):
                async with Cluster.init(executor=CallableExecutor({})):
                    pass

    trio.run(main)


@pytest.mark.skipif(sys.platform != "linux", reason="gevent is supported only on Linux")
def test_gevent_is_refused_if_trio_cannot_be_adapted(monkeypatch, tmp_path):
    patched = SimpleNamespace(is_module_patched=lambda name: True)
    monkeypatch.setitem(sys.modules, "gevent.monkey", patched)
    monkeypatch.delattr("trio._core._thread_cache.Lock")
    with pytest.raises(Unimplemented, match=f"gevent .* {RELEASES['trio']}, .*_thread_cache.Lock"):
        blocking.Cluster.connect(tmp_path / "socket").start()


def test_mod_wsgi_is_refused_if_trio_cannot_be_adapted(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "mod_wsgi", ModuleType("mod_wsgi"))
    monkeypatch.delattr("trio._core._ki.is_main_thread")
    wsgi_servers.adapt_to_server.cache_clear()
    with pytest.raises(Unimplemented, match=f"mod_wsgi .* {RELEASES['trio']}, .*is_main_thread"):
        blocking.Cluster.connect(tmp_path / "socket").start()


def test_threads_of_an_unknown_anyio_are_refused(monkeypatch):
    anyio = pytest.importorskip("anyio")
    backend = "anyio._backends._asyncio"
    remove_name(monkeypatch, internals.ANYIO_POOL, backend, "WorkerThreadPool.renamed")
    error = remove_name(monkeypatch, internals.ANYIO_THREADS, backend, "WorkerThread.renamed")

    async def main(function):
        async with LocalSwarm(1, 0):
            await function()

    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main(partial(anyio.sleep, 1)))
        with pytest.raises(Unimplemented, match=error):
            runner.run(main(partial(anyio.to_thread.run_sync, int)))
