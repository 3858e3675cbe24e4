"""Replaces an expired root when a swarm starts again from a single manager.

Under an expired root, no node can authenticate another, so a rotation cannot run. A forced new
cluster and a restore have only one manager, which appends the new root to its log before it starts.
The other nodes have no reason to trust that root, and must join again. An ordinary start never does
this, because the cause may be a wrong clock.
"""

import attrs

from pyswarm._base.machine import Reason
from pyswarm._core.node import RecoveredLog
from pyswarm._core.node.snapshots import replay_log
from pyswarm._io.clock import SystemClock
from pyswarm._io.loops.thread import in_thread
from pyswarm._io.observe import log_event
from pyswarm._runtime.location import Location, first_credentials
from pyswarm._runtime.node_disk import Disk, RecoveredState
from pyswarm._runtime.recovery import make_new_cluster
from pyswarm._runtime.tls import NodeNetwork
from pyswarm.ca import RootCA
from pyswarm.ca.authority import initial_state
from pyswarm.model import Swarm, replace
from pyswarm.raft import Entry, EntryKind

REPLACED = "the root certificate had expired; all other nodes must join again, with the new tokens"


def trusts_expired_root(disk: Disk, location: Location) -> bool:
    """Return whether a starting node uses TLS, and its root has expired."""
    credentials = disk.certificates.load() if isinstance(location.network, NodeNetwork) else None
    return credentials is not None and _has_expired(credentials.root_pem)


async def make_cluster_with_new_root(
    disk: Disk, recovered: RecoveredState, location: Location
) -> RecoveredState:
    """Like :func:`make_new_cluster`, but also replace the root and the node's certificate. The
    expired root leaves the node's files last, so the call can be repeated after a crash."""
    recovered = await make_new_cluster(disk, recovered, location.addr)
    record, forced, old = recovered.record, recovered.log, disk.certificates.load()
    assert record is not None and forced is not None and old is not None
    swarm = (await in_thread(replay_log, forced)).swarm
    swarm, log = await with_valid_root(swarm, forced, record.identity.node_id)
    new = await first_credentials(location, swarm, record.identity)
    assert new is not None
    await disk.write_now(log.hard_state, log.entries[len(forced.entries) :])
    location.use_credentials(
        disk, attrs.evolve(new, root_pem=old.root_pem, coming_pem=new.root_pem)
    )
    location.use_credentials(disk, new)
    return attrs.evolve(recovered, log=log)


async def with_valid_root(
    swarm: Swarm, log: RecoveredLog, node_id: str
) -> tuple[Swarm, RecoveredLog]:
    """Return the swarm and the log of its only manager, with another root if theirs has expired.
    That is the target of an unfinished rotation, or else a generated root."""
    if not _has_expired(swarm.root_ca.cert):
        return swarm, log
    spec, rotation = swarm.spec, swarm.root_ca.rotation
    if rotation is not None and not _has_expired(rotation.cert):
        root = RootCA.load(rotation.cert, rotation.key or None)
    else:
        root = RootCA.create(SystemClock().realtime())
        spec = replace(spec, ca=replace(spec.ca, external_cas=()))
    store = await in_thread(replay_log, log)
    tx = store.begin(log.entries[-1].index + 1, store.stamp)
    state = initial_state(root, fips=swarm.fips)
    swarm = tx.update(replace(tx.swarm, spec=spec, root_ca=state), Reason("new-cluster"))
    entry = Entry(tx.version, log.hard_state.term, EntryKind.NORMAL, store.encode(tx))
    log_event(node_id, "root.replaced", "warning", {"reason": REPLACED})
    return swarm, attrs.evolve(log, entries=(*log.entries, entry))


def _has_expired(root_pem: bytes) -> bool:
    return RootCA.load(root_pem).not_after < SystemClock().realtime()
