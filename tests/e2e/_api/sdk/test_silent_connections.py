"""A swarm and its clients carry on when a gateway forgets all their connections.

The simulations measure how long that takes. Here, only the replacement can end the silence.
"""

from contextlib import AsyncExitStack
from functools import partial

import pytest
import trio

from pyswarm import CallableExecutor, Cluster
from pyswarm._api.control import failover
from pyswarm._runtime.tls import connection
from support.gateway import gateway_to
from support.replicas import connect, replicas, running, until_voters
from support.swarms import WAIT_S

pytestmark = pytest.mark.long


@pytest.mark.parametrize("count", [1, 3])
async def test_writes_continue_under_the_same_lease(tmp_path, monkeypatch, count):
    monkeypatch.setattr(connection, "SILENT_S", 600.0)
    monkeypatch.setattr(failover, "DISCONNECT_AFTER_S", 600.0)
    async with replicas(tmp_path, count) as swarm, AsyncExitStack() as stack:
        gateways = [await stack.enter_async_context(gateway_to(addr)) for addr in swarm.addrs]
        peers = [gateway.addr for gateway in gateways]
        async with trio.open_nursery() as nursery:
            for number, addr in enumerate(peers):
                nursery.start_soon(partial(swarm.start, number, peers=peers, advertise_addr=addr))
        await until_voters(swarm.running[0], count)
        async with connect(*peers) as client, client.lock("deploy", ttl=WAIT_S) as lease:
            for gateway in gateways:
                gateway.forget()
            with trio.fail_after(WAIT_S):
                for number, cluster in enumerate([lease.cluster, *swarm.running.values()]):
                    await cluster.configs.create(f"after-{number}", "x")
            assert len(await client.configs.list()) == count + 1
        await swarm.stop(*range(count))


async def test_a_quiet_swarm_behind_an_idle_timeout_survives_the_loss_of_its_leader(tmp_path):
    """The timeout is shorter than every interval of heartbeats, except that of Raft's leader."""
    async with replicas(tmp_path, 3) as swarm, AsyncExitStack() as stack:
        gateways = [await stack.enter_async_context(gateway_to(addr)) for addr in swarm.addrs]
        peers = [gateway.addr for gateway in gateways]
        async with trio.open_nursery() as nursery:
            for number, addr in enumerate(peers):
                nursery.start_soon(partial(swarm.start, number, peers=peers, advertise_addr=addr))
        await until_voters(first := swarm.running[0], 3)
        token, started = await first.join_token("worker"), trio.Event()

        async def work(context):
            loop.run_sync_soon(started.set)

        loop, executor = trio.lowlevel.current_trio_token(), CallableExecutor({"work": work})
        async with (
            Cluster.join(peers, token=token, executor=executor, listen_addr="127.0.0.1:0"),
            connect(*peers) as client,
        ):
            for gateway in gateways:
                gateway.idle_s = 1.5
            await trio.sleep(8)
            leader_id = (await first.status()).leader_id
            leader = next(n for n, one in swarm.running.items() if one.node_id == leader_id)
            gateways[leader].idle_s = 0
            await swarm.stop(leader)
            with trio.fail_after(WAIT_S):
                for cluster in swarm.running.values():
                    await cluster.wait_ready()
                await client.services.create("a", image="work", constraints=["node.role==worker"])
                await started.wait()
        await swarm.stop(*swarm.running)


async def test_a_client_keeps_a_connection_that_delivers_only_parts_of_a_tls_record(tmp_path):
    async with running(tmp_path, 1) as swarm, gateway_to(swarm.addrs[0]) as gateway:
        await swarm.running[0].configs.create("large", "x", labels={"text": "x" * 4000})
        async with connect(gateway.addr) as client, trio.open_nursery() as nursery:
            allowance = gateway.slow_down("out")
            nursery.start_soon(client.configs.list)
            for _ in range(35):
                allowance.release()
                await trio.sleep(failover.SEARCH_AFTER_S / 20)
            assert nursery.child_tasks  # it has not been repeated over a direct connection
            nursery.cancel_scope.cancel()
