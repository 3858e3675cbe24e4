"""The application on a ``LocalSwarm`` in virtual time, where a seed repeats a history.

Besides the swarm's own random faults, clusters are closed under their clients, leaders are cut off,
and whole clients are cancelled. A client outlives its cluster for a moment, so that its calls and
blocks meet the closed cluster.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from random import Random

import trio

from campaigns.outages.application import Client, Settings
from campaigns.outages.checks import unsettled
from campaigns.outages.history import History
from campaigns.outages.loops import Trio
from pyswarm.errors import SwarmError
from pyswarm.testing import LocalSwarm

OUTLIVES_S = 1.0
RECOVERY_S = 150.0


def run_virtually(seed, seconds=30.0, *, managers=3, stale=False, only_leaders=False):
    """Return the history of ``seconds`` of faults and of the recovery. With ``only_leaders``, the
    only fault is that leaders are cut off while a write is in flight."""
    return trio.run(_Run(Settings(seed, stale=stale)).run, seconds, managers, only_leaders)


class _Run:
    def __init__(self, settings):
        self._settings = settings
        self._rng = Random(settings.seed)
        self._rows = []
        self._phase = "work"
        self._numbers = count()
        self._clients = {}  # by node: the name of its client, and the scope that cancels it

    async def run(self, seconds, managers, only_leaders):
        seed = self._settings.seed
        async with LocalSwarm(managers, 0, virtual_time=True, seed=seed) as self._swarm:
            hosts = [partial(self._host, node) for node in self._swarm.names]
            async with Trio.background(*hosts):
                await self._until(lambda: self._all_have("ready"))
                async with trio.open_nursery() as nursery:
                    disturb = self._cut_off_leaders if only_leaders else self._disturb
                    nursery.start_soon(disturb, trio.current_time() + seconds)
                    await self._swarm.advance(seconds, faults=not only_leaders)
                self._phase = "stop"
                await self._until(lambda: self._all_have("stopped"))
                self._phase = "read"
                await self._until(lambda: not unsettled(History(self._rows), self._names()))
                self._record("end", clients=self._names())
                return History(self._rows)

    def _record(self, type, client="faults", **fields):
        self._rows.append({"type": type, "at": trio.current_time(), "client": client, **fields})

    def _names(self):
        return sorted(name for name, _ in self._clients.values())

    def _all_have(self, type):
        done = {row["client"] for row in self._rows if row["type"] == type}
        return len(self._clients) == len(self._swarm.names) and done.issuperset(self._names())

    async def _until(self, condition):
        with trio.move_on_after(RECOVERY_S):
            while not condition():  # noqa: ASYNC110
                await trio.sleep(2)

    def _cluster_of(self, node):
        try:
            return self._swarm[node]
        except KeyError:
            return None

    async def _host(self, node):
        """Start a new client whenever the last one has ended and the node runs."""
        while True:
            if (cluster := self._cluster_of(node)) is not None:
                await self._run_client(node, cluster)
            await trio.sleep(0.1)

    async def _run_client(self, node, cluster):
        name, scope = f"{node}.{next(self._numbers)}", trio.CancelScope()
        self._clients[node] = name, scope
        hooks = {"write": self._rows.append, "phase": lambda: self._phase}

        async def end_after_cluster():
            while self._cluster_of(node) is cluster:  # noqa: ASYNC110
                await trio.sleep(0.1)
            await trio.sleep(OUTLIVES_S)
            scope.cancel()

        try:
            with scope:
                async with Trio.background(end_after_cluster):
                    await Client(name, cluster, Trio, self._settings, **hooks).run()
        except* SwarmError as group:
            if self._cluster_of(node) is cluster:  # blocks may only fail with their cluster
                self._record("crashed", name, error=repr(group))

    async def _cut_off_leaders(self, end):
        while trio.current_time() < end:
            await self._swarm._world.wait_for_write()
            self._swarm.network.isolate(await self._swarm.leader())
            await trio.sleep(3)
            self._swarm.network.heal()
            await trio.sleep(0.5)

    async def _disturb(self, end):
        swarm, rng = self._swarm, self._rng
        while (at := trio.current_time() + rng.uniform(1, 8)) < end:
            await trio.sleep_until(at)
            leaders = [one for one in swarm.nodes if one.is_leader]
            if not swarm.nodes:
                continue
            cluster = rng.choice([*swarm.nodes, *leaders, *leaders])
            kind, node = rng.choice(["close", "cancel", "isolate"]), swarm.name_of(cluster)
            self._record("fault", kind=kind, node=node)
            if kind == "cancel":
                self._clients[node][1].cancel()
            elif kind == "close":
                await swarm.stop(node)
                await trio.sleep(rng.uniform(0, 6))
                await swarm.restart(node, wait=False)
            else:
                swarm.network.isolate(cluster.addr)
                await trio.sleep(rng.uniform(0, 8))
                swarm.network.heal()
