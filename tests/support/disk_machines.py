"""Real ``RaftNode`` members with a ``DiskMachine``, on a simulated network and simulated disks.

Time is virtual. Only the files of a transfer are real, and the work of its threads runs in the loop
after a delay. A crash takes effect at once, even in the middle of a machine's method.
"""

from collections import Counter, deque
from contextlib import asynccontextmanager
from unittest.mock import patch

import msgpack
import trio

from pyswarm.raft import Rng
from pyswarm.raftnode import DiskMachine, RaftNode, copies, run_raft
from pyswarm.storage import MemoryStorage

KEEP_BYTES = 1000  # about seven short commands


class Refused(Exception):
    pass


class Rows(DiskMachine):
    """Appends each command to its host's rows, and refuses those that begin with "!"."""

    def __init__(self, host):
        self.host = host

    def applied_index(self):
        return self.host.rows[-1][0] if self.host.rows else 0

    def apply(self, command, index):
        self.host.reach("apply")
        if command.startswith(b"!"):
            raise Refused
        self.host.rows += ((index, command),)
        self.host.reach("applied")
        return index

    def sync(self):
        self.host.reach("sync")
        self.host.synced = self.host.rows
        self.host.reach("synced")

    def snapshot_to(self, directory):
        self.host.reach("snapshot")
        early = self.host.rows

        def copy():
            rows = self.host.rows if self.host.group.copies_late else early
            (directory / "rows").write_bytes(msgpack.packb(rows))

        return copy

    def restore_from(self, directory):
        self.host.reach("restore")
        rows = msgpack.unpackb((directory / "rows").read_bytes(), use_list=False)
        assert len(rows) >= len(self.host.rows), "the state goes back"
        self.host.rows = rows
        self.host.reach("restored")


class Host:
    """A member's disks, process and transport."""

    def __init__(self, group, id, address):
        self.group, self.id, self.address = group, id, address
        self.rows = self.synced = ()
        self.log = MemoryStorage(deliver=self._write_later)
        self.write_seconds = 0
        self.node = self.error = None
        self.is_up = self.is_running = False
        self.calls = Counter()
        self.hooks = {}  # by the name of a point in `Rows`

    @property
    def commands(self):
        return [command for _, command in self.rows]

    def reach(self, point):
        if self.is_up:
            self.calls[point] += 1
            self.hooks.get(point, lambda: None)()
        if self.is_running and not self.is_up:
            raise OSError("the host has crashed")

    def _write_later(self, write):
        self.group.later(self.write_seconds, lambda: self.is_up and write())

    async def start(self, machine=None, **options):
        await until(lambda: not self.is_running)
        group = self.group
        founders = group.founders if self.id in group.founders else None
        options = {"founders": founders, "rng": Rng(group.rng.bytes(8))} | group.options | options
        self.calls.clear()
        machine = (machine or group.machine)(self)
        self.node = RaftNode(machine, self.log, self, id=self.id, **options)
        self.is_up = self.is_running = True
        self.error, self._scope = None, trio.CancelScope()
        group.nursery.start_soon(self._live)
        await trio.sleep(1e-6)
        return self.node

    async def _live(self):
        try:
            with self._scope:
                async with run_raft(self.node):
                    await trio.sleep_forever()
        except Exception as error:
            self.error = error if self.is_up else None
        self.is_up = self.is_running = False

    def crash(self):
        self.is_up = False
        self._scope.cancel()

    def lose_files(self):
        self.crash()
        self.rows = self.synced = ()

    def send(self, address, frame):
        target = next((h for h in self.group.hosts.values() if h.address == address), None)
        if self.is_up and target is not None:
            for seconds in self.group.route(self, target, frame):
                self.group.later(seconds, lambda: target.is_up and target.node.receive([frame]))

    def flush(self):
        pass

    async def run(self, receive, *, task_status):
        task_status.started()
        await trio.sleep_forever()


class Group:
    def __init__(self, nursery, size, seed, machine, options):
        self.nursery, self.rng, self.machine = nursery, Rng(seed), machine
        self.options = {"keep_log_bytes": KEEP_BYTES, "refusals": Refused} | options
        self.founders = {id: f"host{id}" for id in range(1, size + 1)}
        self.hosts = {id: Host(self, id, address) for id, address in self.founders.items()}
        self.thread_seconds = 0.001
        self.copies_late = False
        self.route = lambda source, target, frame: [0]  # the delay of each copy of a frame
        self._due = {}
        self._written = 0

    def later(self, seconds, action):
        """Call ``action`` after a delay. Actions for the same moment keep their order."""

        async def wait(moment):
            if seconds:
                await trio.sleep_until(moment)
            while self._due[moment]:
                self._due[moment].popleft()()
            del self._due[moment]

        moment = trio.current_time() + seconds
        if moment not in self._due:
            self._due[moment] = deque()
            self.nursery.start_soon(wait, moment)
        self._due[moment].append(action)

    def drop(self, is_dropped):
        """Drop the frames for which ``is_dropped(source, target, kind)`` is true."""

        def route(source, target, frame):
            return [] if is_dropped(source, target, msgpack.unpackb(frame)[1]) else [0]

        self.route = route

    async def run_blocking(self, function, *args):
        await trio.sleep(self.thread_seconds)
        return function(*args)

    def add(self, id, address):
        return self.hosts.setdefault(id, Host(self, id, address))

    async def roles(self):
        """Return the running hosts, with the leader first."""
        await until(lambda: any(h.is_up and h.node.is_leader for h in self.hosts.values()))
        return sorted(
            (h for h in self.hosts.values() if h.is_up), key=lambda h: not h.node.is_leader
        )

    async def write(self, count, size=0):
        leader, *_ = await self.roles()
        for _ in range(count):
            self._written += 1
            await leader.node.propose((b"%d" % self._written).ljust(size))
        await trio.sleep(0.01)


@asynccontextmanager
async def disk_group(size=3, *, seed=0, machine=Rows, **options):
    with (
        patch.multiple(copies, sync_data=lambda fd: None, sync_directory=lambda path: None),
        patch.object(copies.Workspace, "run_blocking", lambda _, *call: group.run_blocking(*call)),
    ):
        async with trio.open_nursery() as nursery:
            group = Group(nursery, size, seed, machine, options)
            try:
                for host in group.hosts.values():
                    await host.start()
                yield group
            finally:
                for host in group.hosts.values():
                    host.is_up = False
                nursery.cancel_scope.cancel()


async def until(condition, seconds=60):
    with trio.fail_after(seconds):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.02)
