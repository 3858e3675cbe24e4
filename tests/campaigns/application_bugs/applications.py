"""The applications. Each class is both versions: ``has_bug`` chooses between them.

Its attributes stand for the systems outside the swarm, such as a database, which no fault affects.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

from pyswarm import SwarmError
from pyswarm.model import NodeState


class Violation(Exception):
    """An application has broken its own promise."""


def require(condition, message):
    if not condition:
        raise Violation(message)


@dataclass(frozen=True)
class Number:
    value: int = 0
    by: str = ""


class Application:
    names = ("total",)  # the objects that exist at the start

    def __init__(self, has_bug):
        self.has_bug = has_bug
        self.steps = 0
        self._owners = {}

    async def prepare(self, cluster):
        for name in self.names:
            await cluster.objects(Number).create(name, Number())

    async def run(self, cluster):
        while True:
            with suppress(SwarmError, TimeoutError):
                await self.work(cluster)
            await asyncio.sleep(0.5)

    async def check(self, cluster):
        """Check the promises that can be checked only at the end."""

    def check_after_shutdown(self):
        """Check the promises that include a clean shutdown."""

    def use(self, resource, owner):
        """Use a resource that must never return to an earlier owner."""
        owners = self._owners.setdefault(resource, [])
        require(owner not in owners[:-1], f"{resource} has two owners: {owner} and {owners[-1:]}")
        if owner not in owners:
            owners.append(owner)
        self.steps += 1


class UnfencedWriteToADatabase(Application):
    """The holder of a lock writes to a database, which must compare the fencing tokens."""

    highest_token = 0

    async def work(self, cluster):
        async with cluster.lock("report") as lease:
            while lease.is_held:
                await asyncio.sleep(0.5)  # it computes the report
                if self.has_bug or lease.token >= self.highest_token:
                    self.highest_token = lease.token
                    self.use("the report", lease.token)


class UnfencedWriteToTheSwarm(Application):
    """The holder of a lock writes through ``cluster`` instead of ``lease.cluster``."""

    async def work(self, cluster):
        async with cluster.lock("report") as lease:
            numbers = (cluster if self.has_bug else lease.cluster).objects(Number)
            while True:
                await asyncio.sleep(1)
                await numbers.apply("total", Number(lease.token, by=str(self.steps)))
                self.steps += 1

    async def run(self, cluster):
        async def audit():
            while True:
                highest = 0
                with suppress(SwarmError):
                    async for number in cluster.objects(Number).watch():
                        token = number.spec.value
                        require(token >= highest, f"{token} has overwritten {highest}")
                        highest = token
                await asyncio.sleep(0.5)

        await asyncio.gather(super().run(cluster), audit())


class LeadershipAsALock(Application):
    """A job runs wherever ``cluster.is_leader`` is true."""

    async def work(self, cluster):
        if self.has_bug:
            run = object()
            while cluster.is_leader:
                self.use("the job", run)
                await asyncio.sleep(0.5)
        else:
            async with cluster.lock("job") as lease:
                while lease.is_held:
                    self.use("the job", lease.token)
                    await asyncio.sleep(0.5)


class TwoOwnersOfAPartition(Application):
    """The replicas divide the partitions among the nodes that each of them believes to be ready."""

    async def run(self, cluster):
        consume = self.by_membership if self.has_bug else self.under_a_lock

        async def keep_consuming(partition):
            while True:
                with suppress(SwarmError):
                    await consume(cluster, partition)
                await asyncio.sleep(0.5)

        await asyncio.gather(*map(keep_consuming, range(3)))

    async def by_membership(self, cluster, partition):
        tenure = object()
        while True:
            nodes = await cluster.nodes.list(role="manager", stale=True)
            ready = sorted(node.id for node in nodes if node.state is NodeState.READY)
            if not ready or ready[partition % len(ready)] != cluster.node_id:
                return
            self.use(f"partition {partition}", tenure)
            await asyncio.sleep(0.5)

    async def under_a_lock(self, cluster, partition):
        async with cluster.lock(f"partition-{partition}") as lease:
            while lease.is_held:
                self.use(f"partition {partition}", lease.token)
                await asyncio.sleep(0.5)


class FlushOnlyAtShutdown(Application):
    """Orders are acknowledged from a buffer, which is saved when the application ends."""

    def __init__(self, has_bug):
        super().__init__(has_bug)
        self.acknowledged, self.saved = set(), set()

    async def save(self, orders):
        await asyncio.sleep(0.05)
        self.saved.update(orders)

    async def run(self, cluster):
        buffer = []
        try:
            while True:
                await asyncio.sleep(0.5)
                order = object()
                if self.has_bug:
                    buffer.append(order)
                else:
                    await self.save([order])
                self.acknowledged.add(order)
                self.steps += 1
        finally:
            await self.save(buffer)

    def check_after_shutdown(self):
        lost = self.acknowledged - self.saved
        require(not lost, f"{len(lost)} acknowledged orders are lost")


class RetryAfterAnUnknownOutcome(Application):
    """A payment whose write has failed is sent again under a new name."""

    names = ()

    def __init__(self, has_bug):
        super().__init__(has_bug)
        self._ids = count()

    async def work(self, cluster):
        payment = next(self._ids)
        for attempt in count():
            name = f"payment-{payment}-{attempt if self.has_bug else 0}"
            try:
                async with asyncio.timeout(2):
                    await cluster.objects(Number).apply(name, Number(payment))
                break
            except SwarmError, TimeoutError:
                await asyncio.sleep(1)
        self.steps += 1

    async def check(self, cluster):
        payments = [number.spec.value for number in await cluster.objects(Number).list()]
        require(len(payments) == len(set(payments)), "a payment was made twice")


class DecisionFromAStaleCache(Application):
    """A revoked key is accepted, because the replica looks it up in its cache."""

    current_key = 0  # as far as the administrator has been told

    async def run(self, cluster):
        async def rotate():
            while True:
                await asyncio.sleep(4)
                with suppress(SwarmError):
                    key = await cluster.objects(Number).get("total")
                    await key.update(Number(new := key.spec.value + 1))
                    await asyncio.sleep(1)  # the caches get a second
                    self.current_key = max(self.current_key, new)

        await asyncio.gather(super().run(cluster), rotate())

    async def work(self, cluster):
        numbers = cluster.objects(Number)
        async with numbers.cache() as cache:
            while True:
                await asyncio.sleep(1)
                oldest_valid = self.current_key
                key = cache["total"] if self.has_bug else (await numbers.get("total")).spec
                require(key.value >= oldest_valid, f"the revoked key {key.value} was accepted")
                self.steps += 1


class ReadBeforeTheLock(Application):
    """A counter is read before its lock is acquired."""

    def __init__(self, has_bug):
        super().__init__(has_bug)
        self.issued = set()

    async def work(self, cluster):
        before = await cluster.objects(Number).get("total")
        async with cluster.lock("total") as lease:
            numbers = lease.cluster.objects(Number)
            value = (before if self.has_bug else await numbers.get("total")).spec.value + 1
            await numbers.apply("total", Number(value))
            require(value not in self.issued, f"the number {value} was issued twice")
            self.issued.add(value)
            self.steps += 1
        await asyncio.sleep(2)


class TransferWithoutATransaction(Application):
    """Money leaves one account and reaches the other in two writes."""

    names = ("from", "to")

    async def work(self, cluster):
        async with cluster.lock("accounts") as lease:
            numbers = lease.cluster.objects(Number)
            while True:
                accounts = [await numbers.get(name) for name in self.names]
                source, target = (account.spec.value for account in accounts)
                require(source + target == 0, f"the accounts hold {source} and {target}")
                if self.has_bug:
                    await numbers.apply("from", Number(source - 1))
                    await asyncio.sleep(0.5)  # it asks the bank
                    await numbers.apply("to", Number(target + 1))
                else:
                    await asyncio.sleep(0.5)
                    async with lease.cluster.transaction() as tx:
                        tx.objects(Number).update(accounts[0], Number(source - 1))
                        tx.objects(Number).update(accounts[1], Number(target + 1))
                self.steps += 1
                await asyncio.sleep(0.5)


APPLICATIONS = {cls.__name__: cls for cls in Application.__subclasses__()}
