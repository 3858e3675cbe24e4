"""Members of different groups ignore each other."""

import pytest
import trio

from pyswarm.errors import DiskLost
from pyswarm.raftnode import MemoryTransport, RaftNode
from pyswarm.raftnode.handshake import Handshakes, Profile, are_strangers
from pyswarm.storage import FileDirectory, Identity
from support.disk_machines import Host, disk_group, until
from support.raft_nodes import Log


def profile(name, addresses, *, epoch=0, is_on_disk=False):
    members = tuple((id, address) for id, address in enumerate(addresses, 1) if address != "-")
    return Profile(epoch, name, is_on_disk, members)


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        (profile("g", "abc"), profile("g", "abc", epoch=1), True),
        (profile("g", "abc"), profile("g", "xyz"), False),
        (profile("g", "abc"), profile("", "xyz"), False),
        (profile("g", "abc"), profile("h", "xcz"), True),
        (profile("g", "abc"), profile("h", "xyc"), True),
        (profile("g", "abc"), profile("h", "abz"), False),  # one member has moved
        (profile("g", "abc"), profile("h", "--cde"), False),  # two were replaced
        (profile("g", "abc"), profile("h", ""), False),  # a new member
        (profile("g", "abc", is_on_disk=True), profile("h", "abc"), False),
        (profile("g", "abc", is_on_disk=True), profile("h", "abc", is_on_disk=True), True),
    ],
)
def test_groups_differ_by_epoch_or_by_name(one, other, expected):
    assert are_strangers(one, other) == are_strangers(other, one) == expected


def test_disks_are_compared_only_within_one_name():
    handshakes = Handshakes(1, b"own", lambda: profile("g", "abc"))
    assert handshakes.take("b", (1, False, 2, b"first", ()))
    assert handshakes.take("x", (1, False, 2, b"other", (*profile("h", ""), "a later field")))
    for name in ("g", ""):
        with pytest.raises(DiskLost):
            handshakes.take("b", (1, False, 2, b"second", profile(name, "abc")))


async def test_a_log_on_disk_provides_the_groups_name_and_sync_times(tmp_path):
    directory = FileDirectory.open(tmp_path)
    log = directory.log(Identity("g", "1"))
    node = RaftNode(Log(), log, MemoryTransport({}, "a"), id=1, founders={1: "a"})
    assert node._profile() == profile("g", "a") and node.metrics().syncs is not None
    await directory.aclose()


@pytest.mark.virtual_time
async def test_another_group_at_a_reused_address_stops_nobody():
    async with disk_group() as group:
        leader, follower, away = await group.roles()
        away.crash()
        stranger = group.hosts[away.id] = Host(group, follower.id, away.address)
        await stranger.start(epoch=7, founders={stranger.id: away.address})
        await until(lambda: away.address in leader.node.refused)
        await trio.sleep(1)
        assert "epoch 0" in str(stranger.node.refused[leader.address])
        assert leader.node.status().dropped
        await follower.node.propose(b"ours")
        await stranger.node.propose(b"theirs")
        stranger.crash()
        group.hosts[away.id] = away
        await (await away.start()).read()
        assert (away.commands, leader.node.refused) == ([b"ours"], {})
