"""``cluster.recover()`` on a replica. :mod:`pyswarm._core.replicas.supervisor` makes the
decisions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import attrs
import trio

from pyswarm._api.sdk.admin.recovery_plan import Recovery
from pyswarm._core.backups.agreement import has_backup
from pyswarm._core.backups.ownership import has_later_writes
from pyswarm._core.node.formation import PeerState
from pyswarm._core.orchestrator.diagnosis import distinct_names
from pyswarm._core.replicas.requests import SansIOCoroutine
from pyswarm._core.replicas.supervisor import Supervisor
from pyswarm._runtime.backups.backup_progress import RunningBackup
from pyswarm.errors import DeadlineExceeded, SwarmError

RECOVER_S = 120.0  # enough to load a large state again


@attrs.frozen
class Rescuer:
    """Plans and carries out recoveries for one replica. ``drive`` runs a sans-I/O coroutine."""

    _supervisor: Supervisor
    _drive: Callable[[SansIOCoroutine[Any]], Awaitable[Any]]
    _backup: RunningBackup | None

    async def plan(self) -> Recovery:
        """Return what a recovery would do now. Raises ``FailedPrecondition``."""
        addr, members = await self._drive(self._supervisor.plan_recovery())
        plan = self._describe(addr, members)
        return attrs.evolve(plan, backup_warning=await self._check_backup(members[addr]))

    async def _check_backup(self, survivor: PeerState) -> str:
        unknown = "the backup may have writes that the survivor lacks, and was not checked"
        if self._backup is None:
            has_one = any(map(has_backup, self._supervisor.machine.store.nodes()))
            return f"{unknown}: this replica has no backup location" if has_one else ""
        try:
            head = await self._backup.newest_record()
        except SwarmError as error:
            return f"{unknown}: {error.message}"
        if head is None or not has_later_writes(head, survivor):
            return ""
        until = datetime.fromtimestamp(head.time, UTC).isoformat()
        return (
            "the backup has writes that the survivor lacks, and a recovery discards them; to keep "
            f"them, restore the backup's state of {until} instead"
        )

    def _describe(self, addr: str, members: dict[str, PeerState]) -> Recovery:
        survivor, store = members[addr], self._supervisor.machine.store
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
        """Carry out a recovery, and wait until this replica follows the new leader."""
        with trio.move_on_after(RECOVER_S):
            await self._drive(self._supervisor.recover(plan.addr, plan.epoch))
            return
        raise DeadlineExceeded(
            f"the swarm has not recovered from {plan.survivor} within {RECOVER_S:g} s",
            hint="see that replica's log; if it has stopped, start it again, and it will continue",
        )
