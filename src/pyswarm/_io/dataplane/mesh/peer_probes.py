"""Tries the tunnels to the nodes that have backends, before a client needs them.

A probe is a request for a task that does not exist, which the peer rejects. It uses the tunnel
that clients use, and keeps that open, so that only the first probe costs a handshake.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator

import trio

from pyswarm._core.network import Forward, Target
from pyswarm._core.network.reachability import ReachabilityTracker
from pyswarm._io.dataplane.mesh.tunnel import StreamRequest

PROBE = StreamRequest("-" * 1500, 0)  # it fills a packet, and so fails on a path that drops those
PROBE_EVERY_S, CONFIRM_EVERY_S = 10.0, 1.0
PEERS_PER_ROUND = 4  # so that the cost of the probes does not grow with the swarm


class PeerProbes:
    """Probes the other nodes in the current ``rules``. Runs in the node's loop."""

    def __init__(
        self, rules: Callable[[], Iterable[Forward]], probe: Callable[[Target], Awaitable[bool]]
    ) -> None:
        self._rules, self._probe = rules, probe
        self._node_id = ""
        self._peers: dict[str, Target] | None = None
        self.tracker: ReachabilityTracker = ReachabilityTracker(PEERS_PER_ROUND)

    def note_change(self) -> None:
        """Note that the rules have changed."""
        self._peers = None

    def problems(self) -> Iterator[str]:
        """Describe the nodes that this one cannot forward clients to, each with the remedy."""
        for id in sorted(self.tracker.lost):
            if (peer := self._current_peers().get(id)) is not None:
                yield (
                    f"it cannot forward clients to node {peer.node_name or id} at {peer.addr}; "
                    "open or forward that TCP port for all nodes, or correct that node's "
                    "advertise_addr or data_path_addr"
                )

    @trio.lowlevel.enable_ki_protection
    async def run(self, node_id: str) -> None:
        """Probe the peers of the node ``node_id`` until cancelled."""
        self._node_id = node_id
        answered: list[str] = []

        async def probe(peer: Target) -> None:
            if await self._probe(peer):
                answered.append(peer.node_id)

        while True:
            await trio.sleep(CONFIRM_EVERY_S if self.tracker.is_confirming else PROBE_EVERY_S)
            peers = self._current_peers()
            async with trio.open_nursery() as nursery:
                for id in self.tracker.next_round(peers):
                    nursery.start_soon(probe, peers[id])
            self.tracker.record(answered)
            answered.clear()

    def _current_peers(self) -> dict[str, Target]:
        if self._peers is None:
            peers = {target.node_id: target for rule in self._rules() for target in rule.targets}
            peers.pop(self._node_id, None)
            # Each node begins after itself, so that together they soon cover all nodes.
            order = sorted(peers, key=lambda id: (id < self._node_id, id))
            self._peers = {id: peers[id] for id in order}
        return self._peers
