"""Outside Linux, executors say why they cannot run a task."""

from __future__ import annotations

import socket

import pytest

from pyswarm import Cluster
from pyswarm._core.agent import TaskFile
from pyswarm._io.docker_client.addresses import EngineAddress
from pyswarm.errors import TaskRejected
from support.swarms import until


async def test_default_executor_without_processes_warns_once_for_a_service(monkeypatch, caplog):
    monkeypatch.setattr("pyswarm._runtime.bootstrap._can_run_processes", lambda: False)
    async with Cluster.init() as cluster:
        service = await cluster.services.apply("workers", command=["sleep", "3600"], replicas=3)

        async def all_are_rejected():
            return sum("not commands" in task.status.err for task in await service.tasks()) >= 3

        await until(all_are_rejected)
    [warning] = [text for text in caplog.messages if "needs Linux or macOS" in text]
    assert "service workers" in warning and "CallableExecutor({'host': function})" in warning


@pytest.fixture
def engine_on_macos(tmp_path, monkeypatch):
    if not hasattr(socket, "AF_UNIX"):
        pytest.skip("it needs Unix sockets")
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind("engine.sock")
        sock.listen()
        monkeypatch.setattr("sys.platform", "darwin")
        monkeypatch.delattr(socket, "SO_PEERCRED", raising=False)
        yield EngineAddress(f"unix://{tmp_path}/engine.sock")


def test_engine_on_macos_is_not_a_process_of_the_host(engine_on_macos):
    assert engine_on_macos.owner is None


def test_container_with_a_secret_is_rejected_on_macos_with_a_way_out(engine_on_macos):
    from pyswarm.executors.container.task_files import TaskFiles  # Unix only

    secret = TaskFile(kind="secret", name="key", path="/run/secrets/key", data=b"x")
    with pytest.raises(TaskRejected, match="needs Linux: run the node in"):
        TaskFiles(engine_on_macos).write("task", [secret])
