"""A replica's part in ``cluster.recover()``. :mod:`pyswarm.node.rescue` makes the decisions.

The replica that gets the call surveys its peers, and asks the chosen survivor to begin. The
survivor records that on its disk and halts its node, so a crash at any later point loses nothing.
:func:`complete_recovery` then rewrites the log while the node is restarted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import trio

from pyswarm.errors import DeadlineExceeded, FailedPrecondition, Unavailable
from pyswarm.ioutil.clock import loop_entropy
from pyswarm.node.formation import PeerState, Survey
from pyswarm.node.inputs import RefuseDisk
from pyswarm.node.leadership import is_superseded
from pyswarm.node.manager import LEFT_OUT, RECOVERING
from pyswarm.node.rescue import QuorumExists, choose_survivor, members_of, was_left_out
from pyswarm.orchestrator.diagnosis import distinct_names
from pyswarm.raft.disaster import succeeds, successor_epoch
from pyswarm.runtime.node import RunningNode
from pyswarm.runtime.node_disk import Disk, RecoveredState
from pyswarm.runtime.peers import PeerList
from pyswarm.runtime.recovery import make_new_cluster
from pyswarm.runtime.tls.forming import ask_peer
from pyswarm.sdk.recovery_plan import Recovery

POLL_S = 0.2

SETTLE_S = 5.0
"""How long a swarm that seems to have a quorum is watched. A leader needs a moment to notice that
it has just lost its followers."""

RECOVER_S = 120.0  # enough to load a large state again


class Rescuer:
    """Plans and carries out recoveries for one replica. ``node`` returns its current node, and
    ``survey`` asks all of its peers and known managers."""

    def __init__(
        self,
        node: Callable[[], RunningNode],
        keys: Sequence[bytes],
        survey: Callable[[], Awaitable[Survey]],
    ) -> None:
        self._node = node
        self._keys = keys
        self._survey = survey

    async def plan(self) -> Recovery:
        """Return what a recovery would do now. Raises ``FailedPrecondition``."""
        deadline = trio.current_time() + SETTLE_S
        while True:
            members = members_of(self._node().machine.identity.swarm_id, await self._survey())
            try:
                return self._describe(choose_survivor(members), members)
            except QuorumExists as error:
                if trio.current_time() >= deadline or await self._is_leader_confirmed():
                    raise FailedPrecondition(error.message, hint=error.hint) from None
            await trio.sleep(POLL_S)

    async def _is_leader_confirmed(self) -> bool:
        with suppress(Unavailable, DeadlineExceeded):
            await self._node().barrier(timeout_s=5 * POLL_S)
            return True
        return False

    def _describe(self, addr: str, members: dict[str, PeerState]) -> Recovery:
        survivor, store = members[addr], self._node().store
        names = distinct_names(node for node in store.nodes() if node.manager)
        # A replica whose disk is refused reports no node id.
        by_addr = {node.addr: node.id for node in store.nodes() if node.manager}
        running = {peer.node_id or by_addr.get(peer.addr or at) for at, peer in members.items()}
        # After a restart without a quorum, the store may not have the latest members yet.
        named = [peer for peer in members.values() if peer.node_id and peer.name]
        names = {peer.node_id: peer.name for peer in named} | names
        others = [(peer.name or at, peer) for at, peer in members.items() if peer is not survivor]
        return Recovery(
            survivor=names.get(survivor.node_id, addr),
            addr=addr,
            epoch=survivor.epoch,
            version=survivor.log_index,
            current_at=survivor.current_at,
            followers=tuple(sorted(names.get(peer.node_id, name) for name, peer in others)),
            missing=tuple(sorted(name for id, name in names.items() if id not in running)),
        )

    async def carry_out(self, plan: Recovery) -> None:
        """Ask the survivor to start the recovery, and wait until this replica follows the new
        leader. Repeating the call does no harm, since the survivor acts only in the plan's epoch.
        """
        with trio.move_on_after(RECOVER_S):
            while not self._has_recovered(plan.epoch):
                peer = await ask_peer(plan.addr, self._keys, recover_epoch=plan.epoch)
                if isinstance(peer, PeerState):
                    self.follow(peer)
                await trio.sleep(POLL_S)
            return
        raise DeadlineExceeded(
            f"the swarm has not recovered from {plan.survivor} within {RECOVER_S:g} s",
            hint="see that replica's log; if it has stopped, start it again, and it will continue",
        )

    def _has_recovered(self, epoch: int) -> bool:
        node = self._node()
        manager = node.machine.manager
        if manager is None or node.halted is not None or not node.machine.agent.session_id:
            return False
        return manager.leader is not None and succeeds(manager.replica.epoch, epoch)

    def begin(self, epoch: int) -> None:
        """Become the only voter, if this replica is still in ``epoch``. Raises
        ``FailedPrecondition`` if it has found a leader meanwhile."""
        node = self._node()
        manager = node.machine.manager
        if manager is None or node.halted is not None or manager.replica.epoch != epoch:
            return
        if manager.leader is not None and not is_superseded(manager.store, manager.replica):
            raise FailedPrecondition("the swarm has a leader again, so it needs no recovery")
        node.driver.act(RefuseDisk(RECOVERING))

    def follow(self, peer: PeerState) -> bool:
        """If ``peer`` has recovered the swarm without this replica, set this replica's disk aside
        and return True."""
        node = self._node()
        manager, swarm_id = node.machine.manager, node.machine.identity.swarm_id
        if manager is None or not was_left_out(swarm_id, manager.replica.epoch, peer):
            return False
        if node.halted is None:
            node.driver.act(RefuseDisk(LEFT_OUT))
        return True


async def complete_recovery(
    disk: Disk, recovered: RecoveredState, peers: PeerList, own: PeerState
) -> RecoveredState:
    """If the state records the start of a recovery, make this node the only voter. Otherwise,
    return the state unchanged.

    If the survivor crashed in between, the swarm may have gone on without it. Its disk then stays
    refused.
    """
    record, log = recovered.record, recovered.log
    if record is None or log is None or log.hard_state.starts.refusal != RECOVERING:
        return recovered
    addrs, _ = await peers.resolve()
    addrs += [manager.addr for manager in record.managers]
    epoch = log.hard_state.epoch
    members = members_of(record.identity.swarm_id, await peers.survey(addrs, own))
    if any(peer.has_leader or succeeds(peer.epoch, epoch) for peer in members.values()):
        return recovered
    return await make_new_cluster(
        disk, recovered, record.addr, successor_epoch(epoch, loop_entropy)
    )
