"""Carries the revocations of a backup's latest state over to an earlier one."""

from __future__ import annotations

from collections.abc import Container

import attrs

from pyswarm._base.machine import Reason
from pyswarm._core.backups.founding import Restored
from pyswarm._core.node.coordination.credentials import all_credentials
from pyswarm._core.node.handlers.nodes import drop_replica
from pyswarm._core.store import Store, Transaction
from pyswarm.model import Role, SealingKey, Swarm, replace
from pyswarm.raft import Entry, EntryKind

_REASON = Reason("new-cluster")


@attrs.frozen
class Access:
    """What gives access to the swarm of one state."""

    swarm: Swarm
    credential_ids: Container[str]

    @classmethod
    def of(cls, store: Store) -> Access:
        return cls(store.swarm, {one.id for one in all_credentials(store)})

    def limit(self, restored: Restored) -> None:
        """Change an earlier state, so that it grants no access which this one has revoked."""
        state, store = restored.state, restored.store
        tx = store.begin(state.index + 1, store.stamp, changes_max=2**62)
        for credential in all_credentials(store):
            if credential.id not in self.credential_ids:
                tx.delete("resource", credential.id, _REASON)
        denied = self._deny_nodes(tx)
        if (swarm := self._with_keys(tx.swarm, tx.version)) != tx.swarm:
            tx.update(swarm, _REASON)
        if not any(tx.overlays.values()):
            return
        state.entries.append(
            Entry(tx.version, state.record.term, EntryKind.NORMAL, store.encode(tx))
        )
        # The restored manager takes the id of the writer, unless the other nodes refuse that.
        node_id = "" if state.record.node_id in denied else state.record.node_id
        state.record = attrs.evolve(state.record, index=tx.version, node_id=node_id)
        store.install(tx)

    def _deny_nodes(self, tx: Transaction) -> list[str]:
        """Remove and demote the nodes that were removed or demoted, and return their ids."""
        removed = [one.node_id for one in self.swarm.revoked]
        demoted = [one.node_id for one in self.swarm.demoted if not one.is_lifted]
        for node in filter(None, map(tx.node, removed)):
            drop_replica(tx, node)
        for node in filter(None, map(tx.node, demoted)):
            spec = replace(node.spec, desired_role=Role.WORKER)
            if (worker := replace(node, spec=spec, role=Role.WORKER, manager=None)) != node:
                tx.update(worker, _REASON)
        return removed + demoted

    def _with_keys(self, swarm: Swarm, version: int) -> Swarm:
        """Return an earlier swarm with this one's authority, tokens, deny lists and keys."""
        latest, keys = self.swarm, swarm.sealing_keys
        newest = [one.key for one in latest.sealing_keys[-1:]]
        if newest and all(one.key not in newest for one in keys):
            # The ids may differ, if the latest state descends from another restore.
            keys = (*keys, SealingKey(keys[-1].id + 1 if keys else 1, newest[0]))
            swarm = replace(swarm, sealing_keys=keys, keys_version=version)
        ca = replace(swarm.spec.ca, external_cas=latest.spec.ca.external_cas)
        autolock = swarm.spec.autolock or latest.spec.autolock
        return replace(
            swarm,
            spec=replace(swarm.spec, ca=ca, autolock=autolock),
            root_ca=latest.root_ca,
            unlock_key=latest.unlock_key or swarm.unlock_key,
            revoked=latest.revoked,
            demoted=latest.demoted,
            certificates_until=latest.certificates_until,
        )
