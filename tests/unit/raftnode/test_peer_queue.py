"""The frames that wait for a slow peer are not copied all at once."""

from types import SimpleNamespace

import pytest
import trio

from pyswarm.raftnode import transport
from pyswarm.raftnode.transport import PeerQueue, take_frames


@pytest.mark.virtual_time
async def test_a_long_queue_is_sent_completely_and_in_portions(monkeypatch):
    monkeypatch.setattr(transport, "SEAL_BYTES", 4)
    link, written = PeerQueue(), []
    channel = SimpleNamespace(
        queue=written.append, push=lambda: True, drain=trio.lowlevel.checkpoint
    )
    for frame in (b"a", b"bbb", b"ccccc", b"d"):
        link.add(frame)
    with trio.move_on_after(1):
        await link.feed(channel)
    assert [take_frames(bytearray(data)) for data in written] == [
        [b"a", b"bbb"],
        [b"ccccc"],
        [b"d"],
    ]
    assert link.waiting_bytes == 0
