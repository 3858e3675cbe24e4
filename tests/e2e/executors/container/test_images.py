"""Pulling images from a registry that requires a password and may be unavailable."""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import pytest
import trio

from pyswarm import Cluster, ContainerExecutor
from pyswarm._core.agent import Exited, TaskRejected
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm.executors.container import pulls
from pyswarm.testing.executors import Bench, ShellBehaviours
from support.containers import swarm
from support.engines import IMAGE, NAMES_AS_PARAMS, EngineProcess, busybox, engine
from support.registries import HTPASSWD, NEEDS_REGISTRY, REGISTRY, push, registry
from support.swarms import until

pytestmark = [pytest.mark.release, pytest.mark.skipif(not REGISTRY, reason=NEEDS_REGISTRY)]

USER = {"username": "me", "password": "hunter2"}
AUTH = urlsafe_b64encode(json.dumps(USER).encode()).decode()
BASIC = {"Authorization": f"Basic {b64encode(b'me:hunter2').decode()}"}


@pytest.fixture(scope="module", params=NAMES_AS_PARAMS)
def an_engine(request: pytest.FixtureRequest) -> Iterator[EngineProcess]:
    with engine(request.param) as one:
        yield one


class BlockingRegistryProxy:
    """A proxy of a registry that holds back requests for image content until it is opened."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.open = trio.Event()
        self.asked = 0
        """How often a manifest was."""

    async def serve(self, client: trio.SocketStream) -> None:
        try:
            await self._serve(client)
        except* trio.BrokenResourceError:
            pass  # the engine has given up its pull

    async def _serve(self, client: trio.SocketStream) -> None:
        address, port = self.host.split(":")
        async with (
            client,
            await trio.open_tcp_stream(address, int(port)) as there,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(self._carry, there, client)
            while data := await client.receive_some():
                if b"/blobs/" in data:
                    await self.open.wait()
                self.asked += b"/manifests/1 " in data
                await there.send_all(data)
            nursery.cancel_scope.cancel()

    async def _carry(self, one: trio.SocketStream, other: trio.SocketStream) -> None:
        while data := await one.receive_some():
            await other.send_all(data)


@asynccontextmanager
async def gated(
    directory: Path, content: str = "app"
) -> AsyncIterator[tuple[BlockingRegistryProxy, str]]:
    """Yield a blocking proxy of a password-protected registry, and the name of an image in it."""
    (directory / "passwords").write_text(HTPASSWD)
    auth = f"auth: {{htpasswd: {{realm: here, path: {directory / 'passwords'}}}}}\n"
    async with registry(directory, auth) as host, trio.open_nursery() as nursery:
        await push(host, "app", "1", content, BASIC, layer=busybox())
        gate = BlockingRegistryProxy(host)
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, gate.serve, listeners)
        yield gate, f"127.0.0.1:{listeners[0].socket.getsockname()[1]}/app:1"
        nursery.cancel_scope.cancel()


async def test_an_image_is_pulled_once_with_credentials_and_kept(
    an_engine: EngineProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pulls, "PROGRESS_INTERVAL_S", 0.05)
    told: list[str] = []
    async with ContainerExecutor(an_engine.address) as executor:
        async with gated(tmp_path) as (gate, image):
            bench = Bench(executor, ShellBehaviours(image))
            task = bench.task(bench.behaviours.exits(3))
            with pytest.raises(TaskRejected, match=f"^cannot pull image {image}: .*auth"):
                await executor.prepare(task)
            asked = gate.asked
            mine = attrs.evolve(task, registry_auth=AUTH, progress=told.append)
            others = [attrs.evolve(bench.task(mine.container), registry_auth=AUTH) for _ in "ab"]
            async with trio.open_nursery() as nursery:
                for one in (mine, *others):
                    nursery.start_soon(executor.prepare, one)
                await until(lambda: any(one.startswith(f"pulling {image}") for one in told))
                gate.open.set()
            once = gate.asked - asked
            assert once <= 3, "all three wanted it at the same time"
            for one in (mine, *others):
                await executor.start(one.id)
                assert await executor.wait(one.id) == Exited(3)
        # The registry is gone, and the image is here.
        again = bench.task(bench.behaviours.exits(4))
        await executor.prepare(again)
        await executor.start(again.id)
        assert await executor.wait(again.id) == Exited(4)


async def test_a_daemon_resolves_tags_as_its_clients_ask(
    an_engine: EngineProcess, tmp_path: Path
) -> None:
    with swarm(an_engine, carries_networks=False) as daemon:
        control = daemon.folder / "state/control.sock"
        async with registry(tmp_path) as host, Cluster.connect(control) as cluster:
            file, tag = tmp_path / "stack.yml", f"{host}/app:1"
            file.write_text(f"services: {{web: {{image: '{tag}', deploy: {{replicas: 0}}}}}}")

            async def deployed(when: str) -> str:
                stack = await cluster.stacks.deploy("shop", file, resolve_image=when)
                return (await stack.services())[0].spec.task.container.image

            first = await push(host, "app", "1", "one")
            assert await deployed("never") == tag
            assert await deployed("always") == f"{tag}@{first}"
            second = await push(host, "app", "1", "two")
            assert await deployed("changed") == f"{tag}@{first}"
            assert await deployed("always") == f"{tag}@{second}"

            # Docker's clients resolve tags themselves, also when they send credentials.
            client, path = EngineClient(EngineAddress(daemon.address)), "/services/shop_web"
            shown = await client.ask("GET", path)
            shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = tag
            version, auth = {"version": shown["Version"]["Index"]}, {"X-Registry-Auth": AUTH}
            await client.ask("POST", f"{path}/update", version, shown["Spec"], headers=auth)
            assert (await cluster.services.get("shop_web")).spec.task.container.image == tag


@pytest.mark.parametrize("reserve_cpu", [0, 1])  # with 1, the new task must wait for the room
async def test_an_old_task_serves_through_a_stalled_pull_and_until_a_good_one_ends(
    an_engine: EngineProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reserve_cpu: int
) -> None:
    executor = ContainerExecutor(an_engine.address, cpus=1)
    options = {"command": ["sleep", "999"], "reserve_cpu": reserve_cpu, "stop_grace_period": 0}
    async with (
        gated(tmp_path, f"new{reserve_cpu}") as (gate, image),
        Cluster.init(executor=executor) as cluster,
    ):
        web = await cluster.services.create("web", image=IMAGE, **options)
        await web.wait_converged(timeout=120)
        [old] = await web.running()
        with monkeypatch.context() as patch:
            patch.setattr(executor._images.pulls, "_stall_s", 3)
            await web.update(image=image, registry_auth=AUTH)
            await web.wait_converged(timeout=120, check=False)
        assert any("no progress" in task.err for task in await web.tasks())
        assert [task.id for task in await web.running()] == [old.id]
        gate.open.set()
        await web.update(force=True)
        await web.wait_converged(timeout=120, check=True)
        assert [task.spec.container.image for task in await web.running()] == [image]
