"""Fencing tokens increase although their time stands still, as it does after a recovery."""

import random

import pytest

from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.coordination.locks import acquire_lock, expire_lock, queue_of, release_lock
from pyswarm._core.orchestrator.leases import Leases
from pyswarm._core.store import Store
from pyswarm.model import Swarm
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.requests import AcquireLock, ReleaseLock

NOW = 1_700_000_000.0


@pytest.mark.parametrize(("limit", "partitions"), [(1, 0), (3, 0), (9, 1)])
@pytest.mark.parametrize("floor", [0.0, NOW + 86400.123456])
def test_no_token_is_granted_twice_however_many_grants_share_a_turn(floor, limit, partitions):
    store, rng, context = Store(), random.Random(5), Context(Rng(5), Leases())
    tx = store.begin(1, NOW)
    tx.create(Swarm(id="swarm", format=FORMAT, token_floor=floor), Reason("test"))
    store.install(tx)
    tokens = {}  # by the id of the holder, in the order of the grants
    for turn in range(2, 200):
        tx = store.begin(turn, NOW)
        for step in range(rng.randint(1, 8)):
            queue, kind = queue_of(tx, "door"), rng.random()
            if not queue or kind < 0.45:
                request = AcquireLock(
                    f"{turn}.{step}", "door", 5, limit=limit, partitions=partitions
                )
                acquire_lock(tx, request, context)
            elif kind < 0.7:
                expire_lock(tx, rng.choice(queue).id, 0)
            else:
                release_lock(
                    tx,
                    ReleaseLock(name="door") if kind < 0.8 else ReleaseLock(queue[0].id),
                    context,
                )
            for lock in queue_of(tx, "door"):
                if token := dict(lock.owned).get(0) if partitions else lock.token:
                    tokens.setdefault(lock.id, token)
        store.install(tx)
    granted = list(tokens.values())
    assert len(granted) > 100 and granted == sorted(set(granted))
