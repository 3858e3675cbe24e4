"""Decides which pings a node sends over its overlay networks, and what their replies mean.

A node has up to two *paths* to each peer: plain VXLAN, and WireGuard for encrypted networks. Each
is pinged on its network with the largest MTU, with a small packet and regularly one of full size.
If only the small one returns, pings of the usual sizes in between show which MTU would work.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from pyswarm._core.network.overlay import MTU_OPTION
from pyswarm._core.network.reachability import CONFIRM_ROUNDS, ReachabilityTracker
from pyswarm._core.network.topology import NetworksView, NetworkView
from pyswarm.model.session import NetworkMember, is_loopback

SMALL_PING = 64  # in bytes with the IP header, like all sizes here
FULL_EVERY_ROUNDS = 10  # a path's MTU rarely changes, and only a report depends on it

USUAL_MTUS = (500, 1000, 1200, 1230, 1280, 1320, 1350, 1370, 1400, 1450, 8000)
"""About what VXLAN leaves of the MTUs of common VPNs, clouds and LANs."""


class Path(NamedTuple):
    """The way to a peer, with the network on which it is pinged and that network's MTU here."""

    peer: NetworkMember
    network: NetworkView
    mtu: int


class _Shortfall(NamedTuple):
    """For how many rounds a path has lost full packets, and the largest that it has carried."""

    rounds: int = 0
    largest: int = 0


class OverlayPaths:
    """The state of one node's paths."""

    def __init__(self) -> None:
        self._paths: dict[str, Path] = {}
        self._pinged: dict[str, Path] = {}
        self._pinged_in_full: dict[str, None] = {}
        self._serving: dict[str, None] = {}  # the paths that lead to running tasks
        self._tracker = ReachabilityTracker()
        self._shortfalls: dict[str, _Shortfall] = {}
        self._round = 0
        self._full_due: dict[str, int] = {}  # the round from which a path gets full pings again

    def follow(self, view: NetworksView, node_id: str, mtus: Mapping[str, int]) -> None:
        """Take the paths from ``view``. ``mtus`` has the networks that are set up, by id."""
        paths: dict[str, Path] = {}
        self._serving = {}
        for id, network in view.networks.items():
            suffix = "/encrypted" if network.network.is_encrypted else ""
            for peer in network.nodes.values() if id in mtus else ():
                # Between the nodes of one host, the kernel delivers tasks' traffic but no pings.
                is_remote = peer.id != node_id and peer.host and not is_loopback(peer.host)
                known = paths.get(peer.id + suffix)
                if is_remote and peer.addresses and (known is None or known.mtu < mtus[id]):
                    paths[peer.id + suffix] = Path(peer, network, mtus[id])
            members = network.members.values()
            self._serving |= {task.node_id + suffix: None for task in members if task.takes_traffic}
        # Each node begins after itself, so that the nodes do not all ping the same peers at once.
        order = sorted(paths, key=lambda key: (key < node_id, key))
        self._paths = {key: paths[key] for key in order}
        self._full_due = {key: at for key, at in self._full_due.items() if key in paths}
        self._shortfalls = {
            key: shortfall
            for key, shortfall in self._shortfalls.items()
            if key in paths and shortfall.largest < paths[key].mtu
        }

    def next_round(self, replies: Mapping[str, int]) -> list[tuple[str, int]]:
        """Take the size of the largest reply to the last round from each address. Return the
        addresses and sizes of the next pings."""
        answered = []
        for key, path in self._pinged.items():
            if not (size := replies.get(path.peer.addresses[0], 0)):
                continue
            answered.append(key)
            if size >= path.mtu:
                self._full_due[key] = self._round + FULL_EVERY_ROUNDS
            elif key not in self._pinged_in_full:
                continue
            rounds, largest = self._shortfalls.pop(key, _Shortfall())
            if size < path.mtu and key in self._paths:
                self._shortfalls[key] = _Shortfall(rounds + 1, max(largest, size))
                if rounds + 1 < CONFIRM_ROUNDS:
                    self._tracker.suspect(key)
        self._tracker.record(answered)
        keys = self._tracker.next_round(self._paths)
        self._pinged = {key: self._paths[key] for key in keys}
        self._round += 1
        self._pinged_in_full = {k: None for k in keys if self._full_due.get(k, 0) <= self._round}
        return [
            (path.peer.addresses[0], size)
            for key, path in self._pinged.items()
            for size in self._sizes(key, path.mtu)
        ]

    def _sizes(self, key: str, mtu: int) -> list[int]:
        if key not in self._pinged_in_full:
            return [SMALL_PING]
        is_measuring = 0 < self._shortfalls.get(key, _Shortfall()).rounds < CONFIRM_ROUNDS
        between = [size for size in USUAL_MTUS if size < mtu] if is_measuring else []
        return [SMALL_PING, *between, mtu]

    def lost_peers(self) -> dict[str, NetworkMember]:
        """Return the nodes that answer no ping on one of their paths, by id."""
        peers = [self._paths[key].peer for key in sorted(self._tracker.lost) if key in self._paths]
        return {peer.id: peer for peer in peers}

    def lost_by_kind(self) -> tuple[frozenset[str], frozenset[str]]:
        """Return the ids of the unreachable nodes on plain networks, and on encrypted ones."""
        ids: tuple[list[str], list[str]] = [], []
        for path in filter(None, map(self._paths.get, sorted(self._tracker.lost))):
            ids[path.network.network.is_encrypted].append(path.peer.id)
        return frozenset(ids[False]), frozenset(ids[True])

    def problems(self) -> Iterator[str]:
        """Describe the broken paths that lead to running tasks, each with its remedy."""
        for key in sorted({*self._tracker.lost, *self._shortfalls}):
            if key not in self._serving or key not in self._paths:
                continue
            peer, view, mtu = self._paths[key]
            if key in self._tracker.lost:
                port = peer.vxlan_port + 1 if view.network.is_encrypted else peer.vxlan_port
                yield (
                    f"its networks do not reach {peer.host} at UDP port {port} (node {peer.name}); "
                    "open or forward that port in both directions, or correct the nodes' "
                    "advertise_addr or data_path_addr"
                )
            elif (shortfall := self._shortfalls[key]).rounds >= CONFIRM_ROUNDS:
                yield (
                    f"the network {view.network.spec.name} has an MTU of {mtu}, but packets of "
                    f"that size do not reach {peer.host} (node {peer.name}); raise the MTU of that "
                    f"path, or create the network with the option {MTU_OPTION}={shortfall.largest}"
                )
