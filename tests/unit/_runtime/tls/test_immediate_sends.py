"""A message on which a commit waits leaves before its sender does anything else."""

import pytest

from pyswarm._runtime.tls import wire
from pyswarm.model.session import SessionRefused
from support.swarms import until
from support.tls_peers import Peer, peers


@pytest.mark.parametrize(("size", "waits"), [(100, False), (40_000, False), (1_000_000, True)])
async def test_only_a_very_large_entry_waits_for_the_writer(size, waits):
    first, entry, last = (SessionRefused("id", "code", "x" * length) for length in (1, size, 2))
    async with peers(Peer("a"), Peer("b")) as (a, b):
        assert a.door.send(b.door.addr, first, "b")
        await until(lambda: b.messages == [first] and a.door._by_node["b"].connection._is_idle)
        connection = a.door._by_node["b"].connection
        assert connection.put_bytes(wire.Lane.LOG, wire.encode(entry))
        assert bool(connection.queue) is waits
        assert connection.put_bytes(wire.Lane.LOG, wire.encode(last))
        await until(lambda: len(b.messages) == 3)
        assert b.messages == [first, entry, last]
