"""Reads and writes from other loops and threads reach the node without a task in its loop."""

import asyncio
from dataclasses import dataclass

import pytest

from pyswarm import Grants, LeaseLost, NotFound, SwarmError, Unavailable
from pyswarm._io.loops.calls import Workers
from pyswarm.testing import LocalSwarm, VirtualEventLoop


@dataclass
class Count:
    number: int


def in_swarm(test):
    """Run ``test(swarm, follower, handle)`` under asyncio in virtual time."""

    async def main():
        async with LocalSwarm(3, 0, virtual_time=True, seed=77) as swarm:
            leader = await swarm.leader()
            follower = next(one for one in swarm.managers if one is not leader)
            await test(swarm, follower, await follower.objects(Count).create("one", Count(0)))

    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main())


def test_no_task_is_started_and_concurrent_writes_share_an_entry(monkeypatch):
    async def test(swarm, follower, handle):
        counts, leading = follower.objects(Count), (await swarm.leader()).objects(Count)
        with monkeypatch.context() as patch:
            patch.setattr(Workers, "start", lambda self, call: call.refuse())
            await handle.update(Count(1))
            assert (await leading.get("one")).spec == Count(1)
            assert (await counts.get("one", stale=True)).spec == Count(1)
            made = await asyncio.gather(*(leading.create(name, Count(2)) for name in "abc"))
            assert len({one.version for one in made}) == 1
            await handle.remove()
            with pytest.raises(NotFound):
                await counts.get("one")

    in_swarm(test)


def test_services_nodes_and_configs_need_no_task_either(monkeypatch):
    async def test(swarm, follower, handle):
        with monkeypatch.context() as patch:
            patch.setattr(Workers, "start", lambda self, call: call.refuse())
            config = await follower.configs.create("settings", "on")
            web = await follower.services.create("web", image="web", configs=["settings"])
            await web.scale(2)
            node = await follower.nodes.get(follower.node_id)
            await node.label(zone="a")
            assert await config.data() == b"on"
            assert (await web.progress()).wanted == 2
            assert {task.slot for task in await web.tasks()} == {1, 2}
            assert node.spec.labels["zone"] == "a"

    in_swarm(test)


def test_the_swarm_its_networks_and_its_credentials_need_no_task_either(monkeypatch):
    async def test(swarm, follower, handle):
        with monkeypatch.context() as patch:
            patch.setattr(Workers, "start", lambda self, call: call.refuse())
            assert (await follower.status()).node_id == follower.node_id
            assert (await follower.health()).is_ready
            assert (await follower.update(labels={"team": "a"})).spec.labels["team"] == "a"
            assert await follower.unlock_key() == ""
            assert (await follower.ca_rotation()).is_done
            assert await follower.object_kinds() == ["Count"]
            assert "reader" in await follower.credentials.create("reader", Grants(read=["Count"]))
            await follower.networks.create("back")
            await follower.services.create("web", image="web", networks=["back"])
            assert (await follower.resolve("web")).addresses
            exported = await follower.stacks.export("all", everything=True)
            assert "web" in exported.data["services"]
            node = await follower.nodes.get(follower.node_id)
            await node.drain()
            assert str(node.availability) == "drain"
            with pytest.raises(NotFound, match="plug-in"):
                await follower.remove_plugin("filter:absent")

    in_swarm(test)


def test_a_write_is_retried_across_an_election():
    async def test(swarm, follower, handle):
        await swarm.crash(await swarm.leader())
        await handle.update(Count(1))
        assert (handle.spec, handle.generation) == (Count(1), 2)

    in_swarm(test)


def test_a_retry_that_a_blocked_loop_delays_looks_for_the_first_attempt_again(monkeypatch):
    async def test(swarm, follower, handle):
        calls, kinds = follower._backend.node.calls, []
        submit, elapsed, read = calls._submit, calls._elapsed, calls._read_current

        async def return_late(*arguments):
            answer = await read(*arguments)
            calls._elapsed = lambda: elapsed() + 120
            return answer

        def submit_late(token, body, *rest):
            kinds.append(type(body).__name__)
            if len(kinds) == 1:
                raise Unavailable("the answer was lost", details={"outcome": "unknown"})
            if len(kinds) == 2:
                calls._elapsed = lambda: elapsed() + 60
            submit(token, body, *rest)

        with monkeypatch.context() as patch:
            patch.setattr(calls, "_submit", submit_late)
            patch.setattr(calls, "_read_current", return_late)
            await handle.update(Count(1))
        assert kinds == ["Request", *["Request", "Barrier"] * 2, "Request"]
        assert (handle.spec, handle.generation) == (Count(1), 2)

    in_swarm(test)


def test_a_cancelled_caller_returns_at_once_and_leaves_no_waiter():
    async def test(swarm, follower, handle):
        swarm.network.isolate(follower)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await handle.update(Count(1))
        await follower.status()  # the node's loop removes it, before it answers this call
        assert not follower._backend.node.calls._waiters

    in_swarm(test)


def test_only_the_nodes_loop_removes_waiters():
    """A caller's thread could otherwise do that while the node checks their deadlines."""

    async def test(swarm, follower, handle):
        backend, in_nodes_loop = follower._backend, []

        class Waiters(dict):
            def pop(self, *args):
                in_nodes_loop.append(backend.loop.is_current)
                return super().pop(*args)

        backend.node.calls._waiters = Waiters()
        await handle.update(Count(1))
        swarm.network.isolate(follower)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await handle.update(Count(2))
        await follower.status()
        assert len(in_nodes_loop) >= 2 and all(in_nodes_loop)

    in_swarm(test)


def test_a_write_whose_node_stops_has_an_unknown_outcome():
    async def test(swarm, follower, handle):
        swarm.network.isolate(follower)
        write = asyncio.create_task(handle.update(Count(1)))
        await asyncio.sleep(0.1)
        await swarm.crash(follower)
        with pytest.raises(SwarmError) as raised:
            await write
        assert raised.value.details["outcome"] == "unknown"

    in_swarm(test)


def test_a_write_through_a_lost_lease_is_refused():
    async def test(swarm, follower, handle):
        async with follower.lock("guard") as lease:
            fenced = await lease.cluster.objects(Count).get("one")
            await fenced.update(Count(1))
        with pytest.raises(LeaseLost):
            await fenced.update(Count(2))

    in_swarm(test)
