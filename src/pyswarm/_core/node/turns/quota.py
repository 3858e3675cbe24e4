"""The quota of the state, which keeps all managers from running out of memory together.

The leader refuses a caller's request if it makes ``Store.state_bytes`` larger, and the result is
above ``Swarm.state_quota``. Only the request's net effect counts, so removals, smaller specs and
transactions that free as much as they add always work. There is no alarm to reset: the next request
succeeds as soon as it fits.

Whatever a full swarm needs in order to keep running, or to be cleaned up, is never refused, even if
it takes the state above the quota. Finalizers and held objects belong to the application and could
grow without end, so they get a limited reserve instead.
"""

from collections.abc import Sequence

from pyswarm._core.store import Change, Store, Transaction
from pyswarm._core.store.sizes import STATE_SIZES, replicas_size
from pyswarm.errors import ResourceExhausted
from pyswarm.model.custom_objects.kinds import RESERVED_PREFIX
from pyswarm.model.rules.limits import MIB
from pyswarm.model.rules.problems import KINDS

DEFAULT_BYTES = 512 * MIB
"""A manager needs up to five times the state's size, for its log and its snapshots."""

PRESENCE_BYTES, PRESENCE_OBJECTS = 8192, 64
"""A full swarm accepts this many held objects of this size for each lease, so that processes can
still announce themselves."""

RESERVE_SHARE, RESERVE_MIN_BYTES = 0.25, 64 * MIB
"""How far finalizers may exceed the quota. Held objects may use half of this reserve, so that they
cannot keep a full swarm from being emptied."""


def first_quota(store: Store) -> int:
    """Return the quota of a swarm that was stored without one, before format 12."""
    return max(DEFAULT_BYTES, 2 * store.state_bytes)


def check_growth(
    store: Store, tx: Transaction, changes: Sequence[Change], pending: int = 0, owner: str = ""
) -> int:
    """Return by how many bytes a request's ``changes`` grow the state. ``pending`` is the growth by
    earlier requests that ``store`` does not have yet, and ``owner`` is that of the request's scope.

    Raises ``ResourceExhausted`` if they exceed the quota.
    """
    growth = 0
    for kind, old, new, _ in changes:
        if kind not in STATE_SIZES:
            continue
        if old and new and old.spec is new.spec:
            continue  # a controller's status, or the beginning of a removal
        if kind == "resource" and (new or old).spec.kind.startswith(RESERVED_PREFIX):
            continue  # credentials, and the swarm's records of stacks and failing work
        size_of = STATE_SIZES[kind]
        growth += (size_of(new) if new else 0) - (size_of(old) if old else 0)
        if kind == "service":  # its tasks follow, and are never refused
            growth += replicas_size(new) - replicas_size(old)
    size = store.state_bytes + pending
    is_above = growth > 0 and 0 < (quota := store.swarm.state_quota) < size + growth
    if is_above and size + growth > quota + _reserve(tx, changes, owner):
        raise ResourceExhausted(
            f"{describe_usage(size, quota)}, and has no room for {growth:,} more bytes",
            hint=KINDS["state-quota"].remedy,
            details={"limit": "state_quota", "maximum": quota},
        )
    return growth


def _reserve(tx: Transaction, changes: Sequence[Change], owner: str) -> float:
    """Return by how many bytes a request may take the state above the quota."""
    reserve = max(RESERVE_SHARE * tx.swarm.state_quota, RESERVE_MIN_BYTES)
    if _is_finalizer(tx, owner):
        return reserve
    return reserve / 2 if _is_presence(tx, changes) else 0


def _is_finalizer(tx: Transaction, owner: str) -> bool:
    """What a finalizer creates is removed together with its object."""
    resource = tx.get("resource", owner)
    return resource is not None and bool(resource.pending_delete)


def _is_presence(tx: Transaction, changes: Sequence[Change]) -> bool:
    """Return whether a request has written only small held objects, and their kind."""
    written = [tx.get("resource", change.id) for change in changes if change.kind != "extension"]
    return bool(written) and all(
        resource is not None
        and tx.get("lock", resource.owner) is not None
        and STATE_SIZES["resource"](resource) <= PRESENCE_BYTES
        and tx.count_selected("resource", "owner", resource.owner) <= PRESENCE_OBJECTS
        for resource in written
    )


def describe_usage(size: int, quota: int) -> str:
    """Say how much of the quota is used."""
    return f"the swarm's state takes {size / MIB:,.1f} MiB of its quota of {quota / MIB:,.1f} MiB"
