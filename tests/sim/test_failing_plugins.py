"""Every plug-in fails in every way on every kind of node, also across a change of leader.

docs/reference/plugins.md has the resulting table of behaviour.
"""

import re
from itertools import product

import pytest
import trio

from pyswarm.model import NodeState
from support.failing_plugins import FAULTS, ROWS, Fault

pytestmark = pytest.mark.long

TARGETS = {"leader": "node-1", "follower": "node-2", "worker": "node-4"}
QUICK = ("storage-raises-worker-steady", "transport-raises-leader-steady")


def cells():
    """The long cells have each fault of each plug-in once, with alternating circumstances. The
    CA has only one, because TLS makes its cells slow."""
    circumstances = list(product(TARGETS, ("steady", "election")))
    table = product(enumerate(ROWS), enumerate(FAULTS), enumerate(circumstances))
    for seed, ((i, row), (j, fault), (k, (role, leadership))) in enumerate(table):
        name = f"{row}-{fault}-{role}-{leadership}"
        is_long = (i + j) % len(circumstances) == k and (row != "ca" or fault == "hangs")
        marks = [] if name in QUICK else [pytest.mark.long if is_long else pytest.mark.release]
        marks += [pytest.mark.virtual_time] * ROWS[row].has_sockets
        yield pytest.param(row, fault, role, leadership, seed, id=name, marks=marks)


async def problems_of(*nodes):
    return "\n".join([one.message for node in nodes for one in (await node.health()).problems])


async def change_leader(swarm):
    """A crash would cost the quorum beside a failing storage or transport, or end the fault."""
    old = next(node for node in swarm.managers if node.is_leader)
    if swarm.is_called_by_leader:
        name = await swarm.crash(old)
        await swarm.leader()
        await swarm.restart(name)
    else:
        others = [node for node in swarm.managers if node not in (old, swarm[swarm.target])]
        replica, successor = (n._backend.node.machine.manager.replica for n in (old, others[0]))
        replica.transfer_leadership(successor.id)
        await trio.sleep(2)
    assert await swarm.leader() is not old


@pytest.mark.parametrize(("row", "kind", "role", "leadership", "seed"), list(cells()))
async def test_a_failure_is_contained_and_visible_and_ends_with_its_cause(
    row, kind, role, leadership, seed, monkeypatch
):
    fault = Fault(kind)
    async with ROWS[row](fault, monkeypatch, seed) as swarm, trio.open_nursery() as nursery:
        target = swarm.target = TARGETS[role]
        neighbour = "node-3" if swarm.loses_target() else target
        old = await swarm.create("old", neighbour)
        await swarm.prepare()
        await trio.sleep(2)
        assert swarm["node-1"].is_leader and swarm.running("old")

        fault.begin()
        began = trio.current_time()
        nursery.start_soon(swarm.use)
        await trio.sleep(3)
        if leadership == "election":
            await change_leader(swarm)

        # Other tasks start and stop. An agent may need a heartbeat to find the new leader.
        await trio.sleep_until(began + 20)
        assert swarm.running("old")
        await swarm.create("new", neighbour)
        await old.remove()
        await trio.sleep(2)
        assert swarm.running("new") and not swarm.running("old")

        # A new leader knows nothing of its predecessor's failed calls.
        await trio.sleep_until(began + 30 + 5 * (leadership == "election" and row == "ipam"))
        reporters = {"node-1", "node-2", "node-3"}
        if row == "transport":
            reporters.add(target)
        for name in reporters:
            problems, expected = await problems_of(swarm[name]), swarm.expected_report(name)
            if expected:
                assert re.search(expected, problems), f"{name}: {problems}"
            else:
                assert swarm.plugin not in problems
        if not swarm.loses_target():
            assert {node.state for node in await swarm.client.nodes.list()} == {NodeState.READY}

        if kind not in ("raises-once", "slow"):
            await trio.sleep_until(began + 60)
        fault.end()
        if swarm.needs_restart():
            await swarm.restart(await swarm.stop(target))
        with trio.fail_after(90 if kind == "late" else 30):
            while not await swarm.is_served():  # noqa: ASYNC110
                await trio.sleep(1)
        with trio.move_on_after(100):
            while problems := await problems_of(*swarm.nodes):  # noqa: ASYNC110
                await trio.sleep(2)
        assert not problems and fault.calls
        await swarm.check_nothing_leaked()
