"""A backup's writer and readers on a location in memory, stepped by hand.

The store, the records and their encryption are real. The manager is only the state that a writer
reads, and its entries commit at once.
"""

from types import SimpleNamespace

import attrs

from pyswarm import BackupPolicy
from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.backups import history, layout
from pyswarm._core.backups.reader import Reader
from pyswarm._core.backups.requests import (
    BackupUnavailable,
    ConfirmLeadership,
    Create,
    Delete,
    Get,
    List,
    Pause,
)
from pyswarm._core.backups.writer import Writer
from pyswarm._core.node.base.history import Position
from pyswarm._core.node.members.membership import member_context
from pyswarm._core.store import Store
from pyswarm.model import ManagerStatus, Node, NodeState, Resource, ResourceSpec, Swarm, replace
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.raft import Configuration, Entry, EntryKind, Member, Snapshot
from pyswarm.secretstore import Sealer

EPOCH, START = 5 << 32, 100_000.0
SEALER = Sealer(entropy=Rng("sealer").bytes)
REQUESTS_MAX = 3000  # ends a coroutine that loops
name = layout.record_name


def outage(request=None):
    raise BackupUnavailable("the store is down")


class Location(dict):
    def __init__(self):
        self.now, self.requests, self.entropy = 0.0, [], Rng("location").bytes
        self.is_leader = self.is_sorted = True
        self.unlisted = set()
        self.before = lambda request: None

    def once(self, kind, action, skip=0):
        """Call ``action`` before the next request of a kind, or a later one."""

        def before(request):
            nonlocal skip
            if isinstance(request, kind) and (skip := skip - 1) < 0:
                self.before = lambda request: None
                action()

        self.before = before

    def answer(self, request):
        self.requests.append(request)
        self.before(request)
        match request:
            case Get(names):
                return [self.get(one) for one in names]
            case Create(key, data):
                return key not in self and bool(self.setdefault(key, data))
            case List(folder, after, is_enough):
                names = sorted(self.keys() - self.unlisted, reverse=not self.is_sorted)
                names = [one for one in names if one.startswith(folder) and one > after]
                return names[:70] if is_enough(names[:70]) else names
            case Delete(names):
                self.remove(*names)
            case Pause(seconds):
                self.now += seconds
            case ConfirmLeadership():
                return self.is_leader
        return None

    def run(self, coroutine):
        self.requests = []
        try:
            request = next(coroutine)
            for _ in range(REQUESTS_MAX):
                try:
                    result = self.answer(request)
                except BackupUnavailable as error:
                    request = coroutine.throw(error)
                else:
                    request = coroutine.send(result)
        except StopIteration as end:
            return end.value
        raise AssertionError("the coroutine does not end")

    def sent(self, kind):
        """Return the requests of a kind that the last coroutine has made."""
        return [request for request in self.requests if isinstance(request, kind)]

    def remove(self, *names):
        for one in names:
            self.pop(name(one) if isinstance(one, int) else one, None)

    def numbers(self, folder="log"):
        return sorted({layout.sequence_of(one) for one in self if one.startswith(folder)} - {None})

    def codec(self, *secrets):
        return layout.Codec(secrets or [b"secret"], self.entropy)

    def reader(self, *secrets, **options):
        return Reader(self.codec(*secrets), **options)

    def record(self, sequence):
        return self.codec().decode(sequence, self[name(sequence)]).record

    @property
    def head(self):
        return self.record(self.numbers()[-1])

    def forge(self, sequence, like=None, **changes):
        """Change a record, or store a heartbeat that is ``like`` another record."""
        opened = self.codec().decode(like or sequence, self[name(like or sequence)])
        record = attrs.evolve(opened.record, sequence=sequence, **changes)
        entries = b"" if like else opened.sealed_entries
        self[name(sequence)] = self.codec().encode(record, opened.key, entries)

    def restore(self, time=None, reader=None, **options):
        return self.run(history.restore_at(reader or self.reader(), "there", time, **options))


class Leader:
    """A manager with its writer."""

    def __init__(self, location=None, epoch=EPOCH, keep=1000, **swarm):
        self.location = Location() if location is None else location
        self.store, self.log, self.skew = Store(), {}, START
        self.policy = BackupPolicy("there", keep=keep)
        self.leader = self.leadership = None
        self.is_restoring = False
        members = Configuration((Member(1, True, member_context("n1", "n1:1")),), 2, epoch)
        replica = self.replica = SimpleNamespace(
            id=1, leader=1, term=1, epoch=epoch, applied_index=0, disk_refusal=""
        )
        replica.entry, replica.configuration, replica.status = (
            self.log.get,
            members,
            lambda: replica,
        )
        replica.snapshot_at = lambda index, chunks: Snapshot(index, replica.term, members)
        self.clock = SimpleNamespace(at=lambda now: now + self.skew)
        self.checks = SimpleNamespace(has_no_majority=False)
        self.config = SimpleNamespace(identity=SimpleNamespace(node_id="n1"))
        fields = {"id": "swarm", "format": FORMAT, "leaders": ((0, 0, 1),)} | swarm
        self.put(Swarm(sealing_keys=SEALER.keys, **fields), manager_node("n1"))
        self.elect()

    @property
    def forks(self):
        return SimpleNamespace(position=Position.of(self.store, self.replica.epoch))

    def elect(self, *secrets, former_seeds=()):
        """Replace the writer, as a new leadership does."""
        self.told, self.missing, location = [], [], self.location
        codec = attrs.evolve(location.codec(*secrets), former_seeds=former_seeds)
        self.writer = Writer(
            self, self.policy, codec, lambda: location.now, self.told.append, self.missing.append
        )

    def put(self, *objects, removed=()):
        index = self.replica.applied_index = self.replica.applied_index + 1
        if not objects and not removed:
            self.log[index] = Entry(index, self.replica.term, EntryKind.NOOP, b"")
            return
        tx = self.store.begin(index, START + self.location.now)
        for one in objects:
            write = tx.update if tx.get(type(one).__name__.lower(), one.id) else tx.create
            write(one, Reason("test"))
        for one in removed:
            tx.delete(type(one).__name__.lower(), one.id, Reason("test"))
        self.log[index] = Entry(index, self.replica.term, EntryKind.NORMAL, self.store.encode(tx))
        self.store.install(tx)

    def change_swarm(self, **fields):
        self.put(replace(self.store.swarm, **fields))

    def write(self, size=1):
        id = str(self.replica.applied_index + 1)
        self.put(Resource(id, ResourceSpec(f"Key/{id}", "Key", Rng(id).bytes(size))))

    def append(self, after=0):
        self.location.now += after
        return self.location.run(self.writer._append_when_due())

    def upload(self):
        return self.location.run(self.writer._snapshot_when_due())

    def check(self):
        return self.location.run(self.writer._check_when_due())

    def expire(self):
        return self.location.run(self.writer._expire())

    def flush(self):
        self.location.run(self.writer.flush())

    def sync(self, after=0):
        self.append(after)
        self.upload()
        self.append()
        return self

    def is_backed_up(self, *secrets, **options):
        found = self.location.restore(reader=self.location.reader(*secrets, **options))
        return found.restored.store.digest() == self.store.digest()


def manager_node(id, state=NodeState.READY, **fields):
    return Node(id, state=state, manager=ManagerStatus(1, f"{id}:1", EPOCH), **fields)


def backed_up(records="s", **options):
    """Return a leader and its location. It has one record every 10 s for each letter: with a new
    snapshot (s), with an entry (e), or a heartbeat (h)."""
    leader = Leader(**options).sync()
    for letter in records[1:]:
        if letter != "h":
            leader.write()
        leader.location.now += 10
        if letter == "s":
            leader.location.run(leader.writer._upload_part())
        leader.append()
    assert leader.location.numbers() == [*range(1, len(records) + 1)]
    return leader, leader.location
