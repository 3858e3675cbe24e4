"""Which namespace of a task has its interfaces."""

from __future__ import annotations

import os
import threading
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from pyswarm._core.agent import NetworksChanged
from pyswarm._core.network import NetworksView
from pyswarm._core.network.overlay import Segment
from pyswarm._io.dataplane.overlay import TaskNetworks, task_networks
from pyswarm.errors import TaskRejected
from pyswarm.model import ContainerSpec, Network, NetworkAttachment, NetworkSpec, Task, TaskSpec
from pyswarm.model.objects import VXLAN_OPTION
from pyswarm.model.session import NetworkMember, NetworkNews


class FakeKernel:
    """Stands in for the kernel, and records the namespaces that have interfaces."""

    def __init__(self) -> None:
        self.inside: list[int] = []

        self.bridges: dict[str, str] = {}
        self.may_remove = threading.Event()

    def apply(self, gone: Any, new: Any) -> None:
        for one in gone:
            if isinstance(one, Segment):
                self.may_remove.wait(10)
                del self.bridges[one.network_id]
        self.bridges |= {one.network_id: "b1" for one in new if isinstance(one, Segment)}

    def interface_on(self, network_id: str, *_: Any) -> str:
        return self.bridges[network_id]

    def connect_task(
        self, plugs: Any, other: Any, namespace: int, *, has_default_route: bool
    ) -> tuple[int, list[int], str]:
        namespace = os.dup(namespace)
        self.inside.append(os.fstat(namespace).st_ino)
        return namespace, [self.inside[-1]], "172.16.0.2"

    def unplug(self, ports: list[int], address: str) -> None:
        self.inside.remove(ports[0])


async def test_recreated_namespace_gets_the_interfaces(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kernel = FakeKernel()
    agent: Any = None  # nothing is asked of it here
    networks = TaskNetworks(agent, NetworksView(), lambda *_: None)
    networks.is_on = True

    async def opened() -> FakeKernel:
        await trio.lowlevel.checkpoint()
        return kernel

    monkeypatch.setattr(networks, "_ensure_kernel", opened)
    monkeypatch.setattr(networks, "_kernel", kernel)
    task = Task("t1", "s1", TaskSpec(ContainerSpec("app")))
    first, second = (os.open(path, os.O_RDONLY) for path in (__file__, os.devnull))
    try:
        for namespace in (first, first, second):
            await networks.attach(task, namespace)
            assert kernel.inside == [os.fstat(namespace).st_ino]
        await networks.detach("t1")
        assert kernel.inside == []
    finally:
        for one in (first, second):
            os.close(one)
        networks._thread.stop()


async def test_a_task_waits_for_a_network_that_has_just_left_and_comes_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kernel = FakeKernel()
    agent: Any = SimpleNamespace(node_id="n1", networks=())
    networks = TaskNetworks(agent, NetworksView(), lambda *_: None)
    networks.is_on = True
    monkeypatch.setattr(networks, "_kernel", kernel)
    network = Network("n", NetworkSpec("back"), driver_state={VXLAN_OPTION: "4097"})
    here = NetworkNews("n", network, members=(NetworkMember("n1", "n1", "10.9.0.1"),))
    task = Task("t1", "s1", TaskSpec(), networks=(NetworkAttachment("n", ("10.0.1.3/24",)),))
    namespace = os.open(os.devnull, os.O_RDONLY)
    async with trio.open_nursery() as life:
        life.start_soon(networks._follow)
        networks.learn(NetworksChanged((here,), full=True))
        await networks._applied.wait()
        networks.learn(NetworksChanged((NetworkNews("n", is_gone=True),)))
        await trio.testing.wait_all_tasks_blocked()
        networks.learn(NetworksChanged((here,)))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(networks.attach, task, namespace)
            await trio.testing.wait_all_tasks_blocked()
            kernel.may_remove.set()
        assert networks.has("t1")
        await networks.detach("t1")
        life.cancel_scope.cancel()
    os.close(namespace)
    networks._thread.stop()


async def test_a_network_that_comes_back_after_a_failure_is_made_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Failing(FakeKernel):
        """Removes the network, and then raises an error once."""

        def apply(self, gone: Any, new: Any) -> None:
            super().apply(gone, new)
            if gone and not failed.is_set():
                trio.from_thread.run_sync(failed.set, trio_token=token)
                raise OSError("busy")

    failed, token = trio.Event(), trio.lowlevel.current_trio_token()
    kernel = Failing()
    kernel.may_remove.set()
    monkeypatch.setattr("pyswarm._io.dataplane.overlay.task_networks.RETRY_S", 0.01)
    networks = TaskNetworks(SimpleNamespace(node_id="n1", networks=()), NetworksView(), print)
    networks.is_on = True
    monkeypatch.setattr(networks, "_kernel", kernel)
    network = Network("n", NetworkSpec("back"), driver_state={VXLAN_OPTION: "4097"})
    here = NetworkNews("n", network, members=(NetworkMember("n1", "n1", "10.9.0.1"),))
    async with trio.open_nursery() as life:
        life.start_soon(networks._follow)
        networks.learn(NetworksChanged((here,), full=True))
        await networks._applied.wait()
        networks.learn(NetworksChanged((NetworkNews("n", is_gone=True),)))
        await failed.wait()
        networks.learn(NetworksChanged((here,)))
        with trio.move_on_after(60):
            while not kernel.bridges:  # the failure wakes those who wait, too
                await networks._applied.wait()
        assert kernel.bridges == {"n": "b1"}
        life.cancel_scope.cancel()
    networks._thread.stop()


async def test_a_first_task_and_a_first_network_share_one_fabric(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A task that only publishes a port waits for no network, so both arrive at once."""
    opened: list[FakeKernel] = []

    def open_kernel(*_: Any) -> FakeKernel:
        opened.append(FakeKernel())
        return opened[-1]

    monkeypatch.setattr("pyswarm._io.dataplane.overlay.task_networks._open", open_kernel)
    agent: Any = SimpleNamespace(node_id="n1", networks=(), managers=())
    networks = TaskNetworks(agent, NetworksView(), print)
    networks.is_on = True
    network = Network("n", NetworkSpec("back"), driver_state={VXLAN_OPTION: "4097"})
    here = NetworkNews("n", network, members=(NetworkMember("n1", "n1", "10.9.0.1"),))
    networks.learn(NetworksChanged((here,), full=True))
    namespace = os.open(os.devnull, os.O_RDONLY)
    async with trio.open_nursery() as life:
        applied = networks._applied
        life.start_soon(networks._follow)
        await networks.attach(Task("t1", "s1", TaskSpec()), namespace)
        await applied.wait()
        await networks.detach("t1")
        life.cancel_scope.cancel()
    os.close(namespace)
    networks._thread.stop()
    assert len(opened) == 1


async def test_encrypted_network_task_is_rejected_without_kernel_support() -> None:
    view = NetworksView()
    view.learn(
        [NetworkNews("n", Network("n", NetworkSpec("bank", driver_options={"encrypted": ""})))]
    )
    agent: Any = None
    networks = TaskNetworks(agent, view, lambda *_: None)  # it finds WireGuard when it runs
    task = Task("t1", "s1", TaskSpec(), networks=(NetworkAttachment("n", ("10.0.1.3/24",)),))
    with pytest.raises(TaskRejected, match="network bank is encrypted, and the kernel"):
        await networks.attach(task)
    networks._thread.stop()


async def test_a_node_that_stops_while_its_fabric_is_created_removes_it(monkeypatch) -> None:
    began, may_end, closed = threading.Event(), threading.Event(), []

    def open_kernel(*_):
        began.set()
        may_end.wait()
        return SimpleNamespace(apply=lambda *_: None, close=lambda: closed.append(True))

    module = "pyswarm._io.dataplane.overlay.task_networks"
    monkeypatch.setattr(f"{module}._open", open_kernel)
    monkeypatch.setattr(f"{module}._clean_up_after_killed_nodes", lambda: None)
    monkeypatch.setattr(f"{module}.has_overlay_networking", lambda _: True)
    monkeypatch.setattr(f"{module}.keys.lacks_wireguard", lambda: True)
    networks = TaskNetworks(
        SimpleNamespace(node_id="n1", networks=(), managers=()), NetworksView(), print
    )
    network = Network("n", NetworkSpec("back"), driver_state={VXLAN_OPTION: "4097"})
    here = NetworkNews("n", network, members=(NetworkMember("n1", "n1", "10.9.0.1"),))
    async with networks.running(None):
        networks.learn(NetworksChanged((here,), full=True))
        await trio.to_thread.run_sync(began.wait)
        may_end.set()
    assert closed == [True]


@pytest.mark.parametrize(
    ("node_id", "service_ids", "is_aborted"),
    [
        pytest.param("there", ["db", "", ""], True, id="lost"),
        pytest.param("there", ["db", "db", None], False, id="stopped"),
        pytest.param("there", ["", ""], False, id="stand-alone"),
        pytest.param("here", ["db", ""], False, id="local"),
    ],
)
async def test_only_connections_to_a_lost_task_on_another_node_are_aborted(
    node_id, service_ids, is_aborted, monkeypatch
):
    aborted, view = [], NetworksView()
    monkeypatch.setattr(task_networks, "abort_connections", aborted.extend)
    monkeypatch.setattr(task_networks.namespaces, "inside", nullcontext)
    networks = TaskNetworks(SimpleNamespace(node_id="here"), view, print)
    networks._attached = dict.fromkeys(["client", "unrelated"], SimpleNamespace(namespace=0))
    try:
        for service_id in service_ids:
            members = (NetworkMember("client", "here"),)
            if service_id is not None:
                members += (NetworkMember("db", node_id, "", ("10.0.1.3",), service_id=service_id),)
            update = NetworkNews("net", Network("net", NetworkSpec("net")), members=members)
            await networks._disconnect_lost_tasks(view.learn([update]))
    finally:
        networks._thread.stop()
    assert aborted == ["10.0.1.3"] * is_aborted
