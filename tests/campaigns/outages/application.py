"""One replica of the application: concurrent workloads that record what they are told.

========== ====================================================================================
workload   what it does
========== ====================================================================================
registers  reads, replaces and watches values, which are objects or the label of a service
bank       moves money between accounts in transactions, and reads all balances
members    adds objects to a set, and lists it
locks      holds a lock, a singleton and partitions, and writes through current and former leases
jobs       applies and removes objects, whose controller creates children for them
========== ====================================================================================
"""

from __future__ import annotations

from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from math import inf
from random import Random

import attrs

from pyswarm import errors

OBJECT_REGISTERS = ("x", "y")
SERVICE_REGISTER = "service"
REGISTERS = (*OBJECT_REGISTERS, SERVICE_REGISTER)
ACCOUNTS = ("a", "b", "c", "d")
FIRST_BALANCE = 100
LOCK, SINGLETON = "mutex", "singleton"
PARTITIONS = ("partition-0", "partition-1")
JOBS = 4
TTL_S = 5.0

CALL_TIMEOUT_S = 40.0
CANCELLED_SHARE = 0.05  # of the operations, which are cancelled within milliseconds
SAMPLE_S = 0.1
SAMPLES_UNTIL_CANCELLED = 50
"""A block must end within this many samples after its lease. They are counted rather than timed,
because the process may be paused."""

REFUSALS = (errors.OutOfSequence, errors.AlreadyExists, errors.NotFound, errors.FailedPrecondition)


@dataclass
class Value:
    value: str


@dataclass
class Number:
    number: int


@dataclass
class Transfer:
    source: str
    target: str
    amount: int


def first_value(register):
    return f"first-{register}"


def outcome_of(error):
    """Return what an application may conclude from an error."""
    if isinstance(error, errors.Unavailable):
        return "refused" if error.outcome == "not_applied" else "unknown"
    return "refused" if isinstance(error, REFUSALS) else "unknown"


@dataclass
class Settings:
    seed: int
    slowdown: float = 1.0
    """The factor on the pauses between operations."""
    stale: bool = False
    """Plants a bug: registers are read without a proof that they are current."""


class Client:
    """``write(row)`` adds to the history. ``phase()`` returns ``"work"``, then ``"stop"``, and
    ``"read"`` once all clients have stopped."""

    def __init__(self, name, cluster, loop, settings, *, write, phase):
        self._name, self._cluster, self._loop, self._settings = name, cluster, loop, settings
        self._write, self._phase = write, phase
        self._ids = count()
        self._leases = []
        self._busy = 0  # the number of workloads that have not stopped
        self._registers = cluster.objects(Value)
        self._accounts, self._members, self._jobs = (
            cluster.objects(Number, kind=kind) for kind in ("Account", "Member", "Job")
        )

    async def run(self):
        """Work until cancelled."""
        cluster = self._cluster
        await self._insist(self._set_up)
        self._record("ready", swarm=(await self._insist(cluster.swarm)).id)
        pauses = {self._use_register: 0.3, self._use_bank: 0.6, self._use_members: 0.4}
        pauses |= {self._use_lock: 0.5, self._use_old_lease: 2.0, self._use_job: 2.0}
        workloads = [partial(self._repeat, step, pause) for step, pause in pauses.items()]
        self._busy = len(workloads)
        async with (
            cluster.singleton(SINGLETON, self._run_singleton, ttl=TTL_S),
            self._partitions(),
            self._loop.background(self._watch, self._control, *workloads),
        ):
            while self._busy:
                await self._loop.sleep(0.5)
            self._record("stopped")
            while True:
                if self._phase() == "read":
                    self._record("final", state=await self._insist(self._read_state))
                await self._loop.sleep(2)

    # -- recording

    def _record(self, type, **fields):
        self._write({"type": type, "at": self._loop.now(), "client": self._name, **fields})

    def _unique(self):
        return f"{self._name}-{next(self._ids)}"

    async def _perform(self, action, rng, function, show=lambda result: None, **fields):
        """Record one operation. Return whether it succeeded, and its result."""
        id = self._unique()
        timeout = rng.uniform(0, 0.02) if rng.random() < CANCELLED_SHARE else CALL_TIMEOUT_S
        self._record("invoke", id=id, action=action, **fields)
        try:
            async with self._loop.timeout(timeout):
                result = await function()
        except (TimeoutError, errors.SwarmError) as error:
            self._record("return", id=id, outcome=outcome_of(error), error=repr(error)[:200])
            return False, None
        self._record("return", id=id, outcome="ok", result=show(result))
        return True, result

    async def _repeat(self, step, pause):
        rng = Random(f"{self._settings.seed} {self._name} {step.__name__}")
        while self._phase() == "work":
            await step(rng)
            await self._loop.sleep(rng.uniform(0, 2 * pause * self._settings.slowdown))
        self._busy -= 1

    async def _insist(self, function):
        while True:
            with suppress(errors.SwarmError):
                return await function()
            await self._loop.sleep(1)

    # -- the beginning and the end

    async def _set_up(self):
        if await self._accounts.list():
            return
        if self._settings.seed % 2:  # replicas then catch up from snapshots, and watches have gaps
            await self._cluster.update(snapshot_interval=40, log_entries_for_slow_followers=5)
        async with self._cluster.transaction() as tx:
            for name in ACCOUNTS:
                tx.objects(Number, kind="Account").create(name, Number(FIRST_BALANCE))
            for name in OBJECT_REGISTERS:
                tx.objects(Value).create(name, Value(first_value(name)))
            labels = {"value": first_value(SERVICE_REGISTER)}
            tx.services.create(SERVICE_REGISTER, command=["true"], replicas=0, labels=labels)

    async def _read_state(self):
        cluster = self._cluster
        fenced = await cluster.objects(Number, kind="Fenced").list()
        children = await cluster.objects(Number, kind="Child").list()
        transfers = await cluster.objects(Transfer).list()
        return {
            "registers": {name: _value(await self._register(name)) for name in REGISTERS},
            "balances": _balances(await self._accounts.list()),
            "transfers": {one.name: one.to_dict()["spec"] for one in transfers},
            "members": _names(await self._members.list()),
            "fenced": {one.name: one.version for one in fenced},
            "jobs": {one.id: one.spec.number for one in await self._jobs.list()},
            "unfinished": [one.id for one in await self._jobs.list() if not _is_finished(one)],
            "children": {one.name: one.spec.number for one in children},
            "configs": _names(await cluster.configs.list()),
            "queue": len(await cluster.locks.list(LOCK)),
            "invariants": [str(one) for one in await cluster.check()],
        }

    # -- registers

    async def _register(self, name, stale=False):
        collection = self._cluster.services if name == SERVICE_REGISTER else self._registers
        return await collection.get(name, stale=stale)

    async def _use_register(self, rng):
        register = rng.choice(REGISTERS)
        read = partial(self._register, register, self._settings.stale)
        is_current, handle = await self._perform("read", rng, read, _value, register=register)
        old = _value(handle) if is_current else None
        # A handle that has written may write again, which must replace nothing but its own value.
        while is_current and rng.random() < 0.6:
            await self._loop.sleep(rng.choice([0, 0, 0.5]))
            new, in_transaction = self._unique(), rng.random() < 0.3
            replace = partial(self._replace, handle, new, in_transaction)
            is_written, _ = await self._perform(
                "replace", rng, replace, register=register, old=old, new=new
            )
            is_current, old = is_written and not in_transaction, new

    async def _replace(self, handle, value, in_transaction):
        is_service = handle.name == SERVICE_REGISTER
        spec = attrs.evolve(handle.spec, labels={"value": value}) if is_service else Value(value)
        if not in_transaction:
            await handle.update(spec)
            return
        async with self._cluster.transaction() as tx:
            (tx.services if is_service else tx.objects(Value)).update(handle, spec)

    async def _watch(self):
        async for one in self._registers.watch():
            fields = {"value": one.spec.value, "action": one.action, "after_gap": one.after_gap}
            self._record("change", register=one.name, **fields)

    # -- the bank and the set

    async def _use_bank(self, rng):
        is_read, accounts = await self._perform("balances", rng, self._accounts.list, _balances)
        if not is_read or rng.random() < 0.3:
            return
        (source, target), amount, name = rng.sample(accounts, 2), rng.randint(1, 9), self._unique()

        async def transfer():
            async with self._cluster.transaction() as tx:
                balances = tx.objects(Number, kind="Account")
                balances.update(source, Number(source.spec.number - amount))
                tx.objects(Transfer).create(name, Transfer(source.name, target.name, amount))
                balances.update(target, Number(target.spec.number + amount))

        await self._perform("transfer", rng, transfer, name=name)

    async def _use_members(self, rng):
        if rng.random() < 0.1:
            await self._perform("members", rng, self._members.list, _names)
            return
        name = self._unique()
        await self._perform("add", rng, partial(self._members.create, name, Number(0)), name=name)

    # -- locks

    async def _use_lock(self, rng):
        with suppress(errors.SwarmError, TimeoutError):
            async with (
                self._loop.timeout(rng.choice([0.01, 1, 30, 30, 30])),
                self._cluster.lock(
                    LOCK, ttl=TTL_S, timeout=rng.choice([None, None, 0, 2])
                ) as lease,
            ):
                await self._hold(rng, lease, rng.uniform(0, 2))

    async def _run_singleton(self, lease):
        await self._hold(Random(f"{self._settings.seed} {self._unique()}"), lease, inf)

    def _partitions(self):
        async def own(number, lease):
            rng = Random(f"{self._settings.seed} {self._unique()}")
            await self._hold(rng, lease, rng.uniform(0, 20), PARTITIONS[number])
            raise RuntimeError("this partition has to move")

        if not hasattr(self._cluster, "partitions"):  # an earlier release
            return nullcontext()
        return self._cluster.partitions("partitions", len(PARTITIONS), own, ttl=TTL_S)

    async def _hold(self, rng, lease, seconds, lock=""):
        lock = lock or lease.name
        self._leases = [*self._leases[-2:], (lease, lock)]
        self._record("granted", lock=lock, token=lease.token)
        end = self._loop.now() + seconds
        async with self._loop.background(partial(self._sample_lease, lease, lock)):
            while self._loop.now() < end:
                if self._phase() == "work":
                    await self._write_fenced(rng, lease, lock)
                await self._loop.sleep(rng.uniform(0.1, 1.5))

    async def _sample_lease(self, lease, lock):
        late_samples = count(1)
        while True:
            before = self._loop.now()
            if lease.is_held:
                self._record("held", lock=lock, token=lease.token, at=before)
            elif next(late_samples) == SAMPLES_UNTIL_CANCELLED:
                self._record("uncancelled", lock=lock)
            await self._loop.sleep(SAMPLE_S)

    async def _use_old_lease(self, rng):
        if self._leases:
            await self._write_fenced(rng, *rng.choice(self._leases))

    async def _write_fenced(self, rng, lease, lock):
        name = self._unique()
        create = partial(lease.cluster.objects(Number, kind="Fenced").create, name, Number(0))
        await self._perform("fenced", rng, create, name=name, lock=lock, token=lease.token)

    # -- jobs and their controller

    async def _use_job(self, rng):
        name = f"job-{rng.randrange(JOBS)}"

        async def remove():
            await (await self._jobs.get(name)).remove()

        apply = partial(self._jobs.apply, name, Number(rng.randrange(10**6)))
        await self._perform("job", rng, remove if rng.random() < 0.4 else apply)

    async def _control(self):
        options = {"finalize": self._finalize, "kind": "Job", "ttl": TTL_S}
        while True:  # a controller cannot start during an outage
            with suppress(errors.Unavailable, errors.DeadlineExceeded):
                async with self._cluster.controller(Number, self._reconcile, **options) as one:
                    await self._sample_controller(one)
            await self._loop.sleep(1)

    async def _sample_controller(self, controller):
        while True:
            before = self._loop.now()
            if controller.is_active:
                self._record("active", at=before)
            await self._loop.sleep(SAMPLE_S)

    async def _reconcile(self, job, cluster):
        self._record("reconciled", job=job.id)
        await cluster.objects(Number, kind="Child").apply(job.id, job.spec)
        if job.id not in _names(await cluster.configs.list()):
            await cluster.configs.create(job.id, b"x")
        return {"number": job.spec.number}

    async def _finalize(self, job, cluster):
        self._record("finalized", job=job.id)


def _value(handle):
    return handle.spec.labels["value"] if handle.name == SERVICE_REGISTER else handle.spec.value


def _balances(accounts):
    return {one.name: one.spec.number for one in accounts}


def _names(handles):
    return sorted(one.name for one in handles)


def _is_finished(job):
    return job.status.get("number") == job.spec.number and not job.pending_delete
