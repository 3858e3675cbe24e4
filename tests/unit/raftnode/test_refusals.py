"""Which exceptions of ``apply`` are results, and the limits on a plain machine's log."""

import errno

import pytest
import trio

from pyswarm.errors import InvalidArgument, MachineFailed, Unavailable
from pyswarm.raftnode import MemoryTransport, RaftNode, run_raft
from pyswarm.storage import MemoryStorage
from support.disk_machines import Host, Rows, disk_group, until

pytestmark = pytest.mark.virtual_time


class WithoutSnapshots:
    def __init__(self, host):
        self.host = host

    def apply(self, command):
        self.host.reach("apply")


class Plain(WithoutSnapshots):
    def snapshot(self):
        return b""

    def restore(self, data):
        pass


def raise_in_apply(host, error):
    def fail():
        raise error

    host.hooks["apply"] = fail


@pytest.mark.parametrize(
    ("machine", "refusals", "error"),
    [
        (Plain, Exception, OSError(errno.ENOENT, "no such key")),
        (Plain, (ValueError, LookupError), KeyError()),
        (Plain, OSError, OSError(errno.EDQUOT, "a replicated quota")),
        (Rows, KeyError, KeyError()),
        (Rows, Exception, KeyError()),
    ],
)
async def test_a_refusal_is_a_result(machine, refusals, error):
    async with disk_group(1, machine=machine, refusals=refusals) as group:
        raise_in_apply(group.hosts[1], error)
        for _ in range(2):
            with pytest.raises(type(error)):
                await group.write(1)


@pytest.mark.parametrize(
    ("machine", "refusals", "error"),
    [
        (Plain, (), MemoryError()),
        (Plain, (), FileNotFoundError()),
        (Plain, (), KeyError()),
        (Plain, ValueError, KeyError()),
        (Rows, (), KeyError()),
        (Rows, Exception, OSError(errno.ENOSPC, "full")),
        (Plain, (KeyError, Exception), MemoryError()),
    ],
)
async def test_a_failure_stops_the_member_and_a_restart_retries(machine, refusals, error, caplog):
    async with disk_group(1, machine=machine, refusals=refusals) as group:
        (host,) = await group.roles()
        raise_in_apply(host, error)
        with pytest.raises(Unavailable, match="has stopped") as raised:
            await group.write(1)
        await until(lambda: host.error)
        assert (raised.value.outcome, host.error.exceptions) == ("unknown", (error,))
        assert isinstance(host.node.failure, MachineFailed)
        assert caplog.text.count("member.failed") == 1
        assert host.node.status().applied_index == 2
        host.hooks.clear()
        await (await host.start()).read()
        assert host.calls["apply"] == 1


def failing_node():
    host = Host(None, 1, "a")
    host.is_up = True
    raise_in_apply(host, KeyError())
    return RaftNode(Rows(host), MemoryStorage(), MemoryTransport({}, "a"), id=1, founders={1: "a"})


async def test_a_cancellation_does_not_change_how_a_failure_is_raised():
    with pytest.RaisesGroup(KeyError), trio.CancelScope() as scope:
        async with run_raft(failing_node()) as node:
            with pytest.raises(Unavailable):
                await node.propose(b"x")
            scope.cancel()
            await trio.sleep(1)


async def test_a_failure_is_raised_even_if_the_block_ends_at_once():
    node = failing_node()
    with pytest.RaisesGroup(KeyError):
        async with run_raft(node):
            with pytest.raises(Unavailable):
                await node.propose(b"x")


class AsyncSync(Rows):
    async def sync(self):
        pass


class NoSubclass(WithoutSnapshots):
    applied_index, snapshot_to = Rows.applied_index, Rows.snapshot_to


@pytest.mark.parametrize(
    ("machine", "options", "message"),
    [
        (Plain, {"refusals": [KeyError]}, "tuple of exception classes"),
        (Plain, {"refusals": (KeyError, int)}, "tuple of exception classes"),
        (Plain, {"keep_log_bytes": 0}, "keep_log_bytes"),
        (AsyncSync, {}, r"sync\(\) is async"),
        (NoSubclass, {}, "inherit from DiskMachine"),
    ],
)
async def test_wrong_arguments_are_rejected(machine, options, message):
    with pytest.raises(InvalidArgument, match=message):
        RaftNode(machine(None), MemoryStorage(), MemoryTransport({}, "a"), id=1, **options)


@pytest.mark.parametrize(
    ("machine", "every", "kept"),
    [(Plain, 10_000, 2), (Plain, 10_001, 18)],
)
async def test_large_commands_cause_a_snapshot_unless_the_program_avoids_them(machine, every, kept):
    async with disk_group(1, machine=machine, snapshot_entries=every) as group:
        await group.write(16, size=372)  # entries of 500 bytes
        assert len(group.hosts[1].node.replica.entries()) == kept


async def test_without_refusals_every_exception_stops_the_member():
    async with disk_group(1, machine=Plain) as group:
        (host,) = await group.roles()
        raise_in_apply(host, KeyError())
        with pytest.raises(Unavailable, match="has stopped"):
            await group.write(1)
        await until(lambda: host.error)
        host.hooks.clear()
        await (await host.start()).read()
