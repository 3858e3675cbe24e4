"""When a manager's timers let a lock or an object expire: never early, and not late either."""

import pytest

from pyswarm._base.machine import Reason
from pyswarm._core.node.coordination import expiry
from pyswarm._core.node.coordination.expiry import EXPIRIES_PER_TURN, ExpiryTimers
from pyswarm._core.store import Store
from pyswarm.model import Lock, Resource, ResourceSpec, Swarm, replace
from pyswarm.model.encoding.formats import FORMAT

WHY = Reason("test")
STAMP = 1000.0
"""The cluster's time when the monotonic clock shows 0."""

each_kind = pytest.mark.parametrize("kind", ["lock", "resource"])


class Manager:
    def __init__(self, **swarm):
        self.store, self.timers = Store(), ExpiryTimers()
        self.commit(0, lambda tx: tx.create(Swarm(id="swarm", format=FORMAT, **swarm), WHY))

    def commit(self, now, *steps, in_snapshot=False):
        tx = self.store.begin(self.store.version + 1, STAMP + now)
        for step in steps:
            step(tx)
        changes = self.store.install(tx).changes
        if not in_snapshot:
            self.timers.on_commit(changes, now)

    def restart(self, now):
        restarts = expiry.restarts_with(self.store, self.store.version + 1)
        self.commit(now, lambda tx: tx.change(tx.swarm, WHY, resumed_at=tx.now, restarts=restarts))
        self.timers = ExpiryTimers()
        self.timers.sync_with_store(self.store, now, STAMP + now)

    def left_at(self, now):
        self.commit(now, *self.timers.take_expired(now, STAMP + now))
        return [one.id for kind in ("lock", "resource") for one in self.store.all(kind)]


def write(kind, id="a", ttl=10.0):
    """Create or renew a lock or an object."""

    def step(tx):
        if kind == "lock":
            new = Lock(id, id, ttl, token=1, renewals=tx.version)
        else:
            times = {"ttl": ttl, "expires_at": tx.now + ttl, "renewed_version": tx.version}
            new = Resource(id, ResourceSpec(id, "note"), **times)
        old = tx.get(kind, id)
        return tx.update(replace(new, version=old.version), WHY) if old else tx.create(new, WHY)

    return step


def change(kind):
    """Make a change that is not a renewal."""
    fields = {"token": 2} if kind == "lock" else {"status": b"{}"}
    return lambda tx: tx.update(replace(tx.get(kind, "a"), **fields), WHY)


def delete(kind):
    return lambda tx: tx.delete(kind, "a", WHY)


@each_kind
@pytest.mark.parametrize(("later", "due_at"), [(write, 14), (change, 10)])
def test_the_ttl_counts_from_the_last_renewal(kind, later, due_at):
    manager = Manager()
    manager.commit(0, write(kind))
    manager.commit(4, later(kind))
    assert manager.timers.due_at == due_at
    assert manager.left_at(due_at - 0.001) == ["a"]
    assert manager.left_at(due_at) == [] and manager.timers.due_at is None


@each_kind
def test_a_renewal_that_is_decided_before_the_removal_wins(kind):
    manager = Manager()
    manager.commit(0, write(kind))
    removals = manager.timers.take_expired(10, STAMP + 10)
    assert manager.timers.due_at is None
    manager.commit(10, write(kind), *removals)
    assert manager.left_at(19) == ["a"] and manager.left_at(20) == []


@pytest.mark.parametrize(
    ("kind", "end"),
    [
        ("lock", delete("lock")),
        ("resource", delete("resource")),
        ("resource", write("resource", ttl=0)),
    ],
)
@pytest.mark.parametrize("in_snapshot", [False, True])
def test_what_is_removed_or_permanent_has_no_timer(kind, end, in_snapshot):
    manager = Manager()
    manager.commit(0, write(kind), write("resource", "permanent", ttl=0))
    manager.commit(1, end, in_snapshot=in_snapshot)
    if in_snapshot:
        manager.timers.sync_with_store(manager.store, 2)
    assert manager.timers.due_at is None


def test_a_lock_that_reuses_an_id_gets_its_own_timer():
    def create(tx):
        tx.create(Lock("a", "door", 10.0), WHY)

    manager = Manager()
    for now, step in enumerate([create, delete("lock"), create]):
        manager.commit(now, step)
    assert manager.timers.due_at == 12


@pytest.mark.parametrize("kinds", [("lock", "resource"), ("resource", "lock")])
def test_the_leader_wakes_for_the_earliest_timer_of_either_kind(kinds):
    manager = Manager()
    manager.commit(0, write(kinds[0], "a", 5), write(kinds[1], "b", 7))
    assert manager.timers.due_at == 5
    assert manager.left_at(5) == ["b"] and manager.timers.due_at == 7


ELECTIONS = {
    "a follower's timer goes on": (False, None, 0, 10),
    "a late renewal counts from its stamp": (True, STAMP + 6, 0, 10),
    "an unknown time gives a full ttl": (True, None, 0, 16),
    "the time without a swarm does not count": (True, STAMP + 6, STAMP + 4, 14),
    "a slow clock prolongs nothing": (False, STAMP + 1, 0, 10),
}


@each_kind
@pytest.mark.parametrize(
    ("in_snapshot", "cluster_now", "resumed_at", "due_at"), ELECTIONS.values(), ids=ELECTIONS
)
def test_a_new_leader_continues_the_timers(kind, in_snapshot, cluster_now, resumed_at, due_at):
    manager = Manager(resumed_at=resumed_at)
    manager.commit(0, write(kind), in_snapshot=in_snapshot)
    manager.timers.sync_with_store(manager.store, 6, cluster_now)
    assert manager.timers.due_at == due_at


def test_a_new_leader_does_not_mistake_an_objects_status_for_a_renewal():
    manager = Manager()
    manager.commit(0, write("resource"), in_snapshot=True)
    manager.commit(4, change("resource"), in_snapshot=True)
    manager.timers.sync_with_store(manager.store, 6, STAMP + 6)
    assert manager.timers.due_at == 10


def test_many_expiring_objects_do_not_delay_a_lock():
    manager = Manager()
    objects = [write("resource", f"o{n}", 5) for n in range(EXPIRIES_PER_TURN + 1)]
    manager.commit(0, *objects, write("lock"))
    [left] = manager.left_at(10)
    assert left != "a" and manager.left_at(10) == []


def fix(id="a", at=10.0, **fields):
    """Create an object with a deadline, or move it."""

    def step(tx):
        new = Resource(id, ResourceSpec(id, "note"), deadline=at and STAMP + at, **fields)
        return tx.update(new, WHY) if tx.get("resource", id) else tx.create(new, WHY)

    return step


@pytest.mark.parametrize("in_snapshot", [False, True])
@pytest.mark.parametrize(
    ("later", "deadline"),
    [
        (fix(at=5), STAMP + 5),
        (fix(at=15), STAMP + 15),
        (fix(at=0.0), None),
        (fix(pending_delete=True), None),
        (delete("resource"), None),
    ],
)
def test_the_timer_follows_a_deadline(later, deadline, in_snapshot):
    manager = Manager()
    manager.commit(0, fix())
    manager.commit(1, later, in_snapshot=in_snapshot)
    if in_snapshot:
        manager.timers.sync_with_store(manager.store, 2)
    assert manager.timers.deadline == deadline


def test_a_restart_keeps_a_deadline_and_an_extension_wins_over_its_removal():
    manager = Manager()
    manager.commit(0, fix("a"), fix("b"))
    manager.restart(9)
    assert manager.left_at(9.9) == ["a", "b"]
    removals = manager.timers.take_expired(10, STAMP + 10)
    assert manager.timers.deadline is None
    manager.commit(10, fix("a", 20), *removals)
    assert manager.left_at(10) == ["a"]


def test_a_queued_removal_waits_again_if_cluster_time_goes_back():
    manager = Manager()
    manager.commit(0, fix())
    removals = manager.timers.take_expired(10, STAMP + 10)
    manager.commit(10, lambda tx: tx.change(tx.swarm, WHY, clock_steps=-6.0))
    manager.commit(4, *removals)
    assert manager.timers.deadline == STAMP + 10
    assert manager.left_at(9.9) == ["a"] and manager.left_at(10) == []


def test_rounding_does_not_postpone_a_removal():
    """The timer would be due again at once, so the leader would never leave its step."""
    manager = Manager()
    manager.commit(0, fix())
    manager.commit(10 - 2e-7, *manager.timers.take_expired(10, STAMP + 10))
    assert manager.store.get("resource", "a") is None and manager.timers.deadline is None


def test_an_object_gets_one_ttl_of_running_time_from_its_first_restart():
    manager = Manager()
    manager.commit(0, write("resource", "old"), write("lock", "lock"))
    manager.restart(100)
    manager.commit(104, write("resource", "new"))
    manager.restart(200)
    manager.commit(203, change_swarm)
    manager.restart(300)
    assert [seconds for _, seconds in manager.store.swarm.restarts] == [7, 3]
    for id, due_at in ("old", 303), ("new", 307), ("lock", 310):
        assert id in manager.left_at(due_at - 0.01) and manager.timers.due_at == due_at
        assert id not in manager.left_at(due_at)
    manager.commit(310, write("resource", ttl=0))
    manager.restart(400)
    assert manager.store.swarm.restarts == ()


def test_a_change_of_status_between_restarts_does_not_prolong_an_object():
    manager = Manager()
    manager.commit(0, write("resource"))
    manager.restart(100)
    manager.commit(104, change("resource"))
    manager.restart(200)
    assert manager.left_at(205.9) == ["a"] and manager.left_at(206) == []


def test_a_recovery_gives_a_whole_ttl_again():
    manager = Manager(resumed_at=STAMP + 100, restarts=((9, 7.0),))
    manager.commit(0, write("resource"), in_snapshot=True)
    manager.timers.sync_with_store(manager.store, 100, STAMP + 100, is_recovered=True)
    assert manager.timers.due_at == 110


def change_swarm(tx):
    tx.change(tx.swarm, WHY, keys_version=tx.version)


@pytest.mark.parametrize(("runs", "kept"), [([4, 1, 2], [7, 2, 0]), ([4, 2, 1], [7, 3, 0])])
def test_the_shortest_run_is_forgotten_when_there_are_too_many_restarts(runs, kept, monkeypatch):
    monkeypatch.setattr(expiry, "RESTARTS_MAX", 3)
    manager = Manager()
    for number, ran_s in enumerate([0, *runs]):
        manager.commit(100 * number + ran_s, write("resource", f"o{number}"))
        manager.restart(100 * number + 100)
    assert [seconds for _, seconds in manager.store.swarm.restarts] == kept


@pytest.mark.parametrize("end", [write("resource", ttl=900), delete("resource")])
def test_checkpoints_become_rarer_and_end_with_the_last_object_that_needs_them(end):
    manager = Manager()
    manager.commit(0, write("resource", ttl=900))
    manager.restart(100)
    manager.commit(100, write("resource", "later", ttl=800))
    for now, records, due_at in (100.4, 0, 100.5), (100.5, 1, 101), (228, 2, 230):
        manager.left_at(now)
        assert (manager.store.count("request"), manager.timers.due_at) == (records, due_at)
    manager.timers.sync_with_store(manager.store, 292, STAMP + 292)  # an election
    assert manager.timers.due_at == 295
    manager.commit(293, end)
    assert manager.timers.due_at == 900 and not manager.timers.take_expired(300, STAMP + 300)


@pytest.mark.parametrize("create", [lambda id: write("resource", id, 0.5), lambda id: fix(id, 0.5)])
def test_a_backlog_shrinks_however_many_objects_are_created(create, monkeypatch):
    monkeypatch.setattr(expiry, "EXPIRIES_PER_TURN", 2)
    manager, left = Manager(), []
    for turn in range(5):
        manager.commit(turn, *(create(f"{turn}/{number}") for number in range(7)))
        left.append(len(manager.left_at(turn + 1)))
    assert left == [5, 0, 5, 0, 5]
