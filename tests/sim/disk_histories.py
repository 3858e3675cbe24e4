"""Simulates Raft groups whose state is on disk: one history for each seed.

    PYTHONPATH=tests python -m sim.disk_histories FIRST_SEED COUNT

The members are real ``RaftNode`` objects. Clients write and read on all of them, while frames are
lost, duplicated and reordered, and the ``FAULTS`` happen. These properties must hold:

- Every machine holds a prefix of one sequence of commands, in which none occurs twice.
- A read sees all acknowledged commands, and a command that was reported as not applied is not.
- A stored checkpoint requires only what the machine has synced, unless a fault took its files.
- The log in memory is bounded, and a member stops only if its machine has failed.
- After the faults, all members catch up and accept a write.
"""

import logging
import sys
from collections import Counter
from contextlib import suppress
from itertools import count

import trio
from trio.testing import MockClock

from pyswarm._io.internals import task_order_patch
from pyswarm.errors import FailedPrecondition, SwarmError, Unavailable
from pyswarm.raft import RemoveMember, Rng
from pyswarm.raftnode.diskmachine import required_by_snapshot
from support.disk_machines import Refused, disk_group

FAULTS = (
    "power_failure", "blackout", "crash_inside", "old_copy", "deleted_files", "partition",
    "slow_log", "failing_machine", "replacement", "transfer", "forced_recovery",
)  # fmt: skip
POINTS = ("apply", "applied", "sync", "synced", "snapshot", "restore", "restored")
ENTRIES_MAX = 100


class History:
    def __init__(self, group, rng):
        self.group, self.rng = group, rng
        self.violations, self.stats = [], Counter()
        self.sequence = ()  # the longest rows that any machine has had
        self.acknowledged, self.rejected = set(), set()
        self.cut_off, self.damaged, self.failing = set(), set(), set()
        self.loss = rng.choice((0, 0, 0.02, 0.1))
        self.latency = rng.choice((0, 0, 0, 0.005))  # a history without latency costs half as much
        for host in self.hosts:
            host.write_seconds = self.latency
        self.numbers = count()
        group.route, group.copies_late = self.route, rng.chance(0.5)
        group.thread_seconds = rng.choice((0.001, 0.05, 0.3))

    @property
    def hosts(self):
        return list(self.group.hosts.values())

    def route(self, source, target, frame):
        if {source, target} & self.cut_off or self.rng.chance(self.loss):
            return []
        delay = self.rng.uniform(0, 0.2) if self.rng.chance(self.loss) else self.latency
        return [delay, 0.05] if self.rng.chance(self.loss) else [delay]

    # -- checks

    def expect(self, condition, violation):
        if not condition:
            self.violations.append(violation)
            self.group.nursery.cancel_scope.cancel()

    def check(self, host):
        name, rows = f"member {host.id}", host.rows
        self.expect(len({c for _, c in rows}) == len(rows), f"applied twice on {name}")
        shorter, self.sequence = sorted((rows, self.sequence), key=len)
        self.expect(self.sequence[: len(shorter)] == shorter, f"diverged state on {name}")
        self.expect(self.rejected.isdisjoint(host.commands), f"rejected command on {name}")
        checkpoint = host.log._log.snapshot
        required = required_by_snapshot(checkpoint) if checkpoint else 0
        if required <= (host.synced[-1][0] if host.synced else 0):
            self.damaged.discard(host)
        else:
            self.expect(host in self.damaged, f"checkpoint without its state on {name}")
        if host.error is not None:
            is_expected = host in self.failing and "locked" in str(host.error)
            self.expect(is_expected, f"stopped {name}: {host.error!r}")
        if host.is_up and host.write_seconds < 0.1:
            replica = host.node.replica
            kept = replica.applied_index - replica.status().snapshot_index
            self.expect(kept < ENTRIES_MAX, f"unbounded log on {name}")

    async def watch(self):
        while True:
            for host in self.hosts:
                self.check(host)
            await trio.sleep(0.1)

    async def client(self):
        while True:
            if self.rng.chance(0.4):
                await trio.sleep(self.rng.uniform(0, 0.25))
            host = self.rng.choice(self.hosts)
            if host.is_up:
                await (self.read(host) if self.rng.chance(0.15) else self.write(host))

    async def read(self, host, timeout=0.1):
        expected, node = set(self.acknowledged), host.node
        with suppress(Unavailable):
            await node.read(timeout=timeout)
            if host.is_up and host.node is node:
                self.expect(expected <= set(host.commands), f"lost write on member {host.id}")
                return True
        return False

    async def write(self, host, timeout=0.1):
        command = b"%s%d" % (b"!" * self.rng.chance(0.1), next(self.numbers))
        try:
            await host.node.propose(command, timeout=timeout)
        except Refused:
            return True
        except Unavailable as error:
            if error.outcome != "unknown":
                self.rejected.add(command)
            return False
        if host in self.hosts and host.is_up:
            self.acknowledged.add(command)
            self.stats["acknowledged"] += 1
        return True

    # -- faults

    async def pause(self):
        await trio.sleep(self.rng.choice((0.05, 0.5, 1.5)))

    def cut_power(self, host):
        self.check(host)
        host.crash()
        kept = len(host.synced) + self.rng.below(len(host.rows) - len(host.synced) + 1)
        host.rows = host.synced = self.rng.choice((host.synced, host.rows[:kept], host.rows))

    async def start(self, host, **options):
        if not host.is_up:
            self.check(host)
            self.stats["restores"] += host.calls["restored"]
            try:
                await host.start(**options)
            except FailedPrecondition as error:
                self.expect(False, f"refused start of member {host.id}: {error}")

    async def power_failure(self, host):
        self.cut_power(host)
        await self.pause()

    async def blackout(self, _):
        for host in self.hosts:
            self.cut_power(host)

    async def crash_inside(self, host):
        """Make ``host`` lag, and then crash whichever member reaches a point in its machine."""
        point = self.rng.choice(POINTS)

        def crash(victim):
            self.stats[f"crashes at {point}"] += 1
            for other in self.hosts:
                other.hooks.pop(point, None)
            self.cut_power(victim)

        await self.partition(host)
        for other in self.hosts:
            other.hooks[point] = lambda victim=other: crash(victim)
        await self.pause()

    async def old_copy(self, host, share=None):
        """Take files away, provided that another member has synced their content."""
        if any(other is not host and self.is_witness(other, host) for other in self.hosts):
            self.cut_power(host)
            share = self.rng.uniform(0.5, 1) if share is None else share
            host.rows = host.synced = host.rows[: int(share * len(host.rows))]
            self.damaged.add(host)
            self.stats["damaged states"] += 1

    def is_witness(self, other, host):
        is_member = other.id in host.node.replica.committed_configuration
        return is_member and len(other.synced) >= len(host.synced) and host not in self.damaged

    async def deleted_files(self, host):
        await self.old_copy(host, 0)

    async def partition(self, host):
        self.cut_off.add(host)
        await trio.sleep(self.rng.uniform(0.5, 2))
        self.cut_off.clear()

    async def slow_log(self, host):
        """Let the machine get ahead of its log."""
        host.write_seconds = 1.0
        await trio.sleep(0.9)
        self.cut_power(host)
        host.write_seconds = self.latency

    async def failing_machine(self, host):
        point = self.rng.choice(("apply", "apply", "sync", "snapshot", "restore"))

        def fail():
            del host.hooks[point]
            raise RuntimeError("the database is locked")

        self.failing.add(host)
        host.hooks[point] = fail
        await self.pause()

    async def transfer(self, host):
        for other in self.hosts:
            with suppress(SwarmError):
                await other.node.transfer_leadership(host.id)

    async def insist(self, call):
        """Repeat a membership change on any member, until it succeeds."""
        for _ in range(200):
            for host in self.hosts:
                await self.start(host)
            with suppress(Unavailable, FailedPrecondition):
                return await call(self.rng.choice(self.hosts).node)
            await trio.sleep(0.1)
        self.expect(False, "no progress of a membership change")
        return await trio.sleep_forever()

    async def join(self):
        address = f"new{next(self.numbers)}"
        id = await self.insist(lambda node: node.add_member(address, timeout=0.5))
        await self.insist(lambda node: node.add_member(address, timeout=0.5))
        self.group.add(id, address)
        after = await self.insist(lambda node: node.promote(id, timeout=0.5))
        self.expect(not after.learners, "a member was added twice")

    async def replacement(self, host):
        await self.join()
        if not self.damaged:
            await self.insist(lambda node: node.change(RemoveMember(host.id), timeout=0.5))
            self.group.hosts.pop(host.id).crash()

    async def forced_recovery(self, host):
        """Lose all other members. What the survivor's machine has must remain."""
        await self.rng.choice((self.slow_log, self.power_failure))(host)
        if host in self.damaged or not host.log._log.last_index:
            return
        for other in self.hosts:
            other.crash()
        await trio.sleep(0.3)  # the clients' calls end
        self.group.hosts, self.sequence = {host.id: host}, host.rows
        self.acknowledged, self.rejected, self.damaged = set(host.commands), set(), set()
        host.hooks.clear()
        await self.start(host, force_new_cluster=True)
        await trio.sleep(0.01)
        self.group.options["epoch"] = host.node.replica.epoch
        await self.join()
        await self.join()

    # -- the whole history

    async def run(self, faults, steps):
        self.group.nursery.start_soon(self.watch)
        async with trio.open_nursery() as clients:
            for _ in range(2):
                clients.start_soon(self.client)
            await trio.sleep(self.rng.choice((0, 2.5, 2.5)))
            for _ in range(steps):
                fault = self.rng.choice(faults)
                self.stats[fault] += 1
                await getattr(self, fault)(self.rng.choice(self.hosts))
                for host in self.hosts:
                    if self.rng.chance(0.8):
                        await self.start(host)
                await self.pause()
            self.loss = 0
            for host in self.hosts:
                host.hooks.clear()
            await trio.sleep(1)  # a member that has just failed removes its copies
            for host in self.hosts:
                await self.start(host)
            for host in self.hosts:
                self.expect(await self.read(host, 60), f"no progress on member {host.id}")
            clients.cancel_scope.cancel()
        await trio.sleep(1)
        for host in self.hosts:
            is_writable = await self.write(host, 30) or await self.write(host, 30)
            self.expect(is_writable, f"no progress of writes on member {host.id}")
        for host in self.hosts:
            self.expect(await self.read(host, 60), f"no progress on member {host.id}")
            self.check(host)
            self.stats["restores"] += host.calls["restored"]


def run_history(seed, faults=FAULTS, steps=4):
    """Return the history of ``seed``, which ends at its first violation."""
    rng = Rng(seed).child("history")

    async def main():
        async with disk_group(rng.choice((3, 3, 3, 5)), seed=seed) as group:
            history = History(group, rng)
            await history.run(faults, steps)
        return history

    with task_order_patch(Rng(seed).child("tasks")):
        return trio.run(main, clock=MockClock(autojump_threshold=0))


def main(first, seeds):
    logging.disable()
    totals, failures = Counter(), 0
    for seed in range(first, first + seeds):
        history = run_history(seed)
        totals += history.stats
        if history.violations:
            failures += 1
            print(f"seed {seed}: {history.violations[0]}", flush=True)
        if (done := seed - first + 1) % 100 == 0:
            print(f"{done} of {seeds}", file=sys.stderr)
    print(f"{seeds} seeds, {failures} violations")
    print(", ".join(f"{name} {number}" for name, number in sorted(totals.items())))
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
