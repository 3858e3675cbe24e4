"""The leader's longest step, in Python calls, hardly grows with the swarm."""

from __future__ import annotations

import cProfile

import pytest

from pyswarm._core.dispatch import dispatcher, tables
from pyswarm._core.node import Wake, leadership
from pyswarm._core.node.turns import reconcilers, supervisor
from pyswarm._core.orchestrator import place
from pyswarm._core.store import Store, comparison, transaction, watch
from pyswarm.model import IPAMConfig, IPAMOptions, NetworkSpec, SwarmSpec, TaskState, service_spec
from pyswarm.model.requests import (
    AcquireLock,
    CreateNetwork,
    CreateObject,
    CreateService,
    RenewLock,
)
from support.stepped_cluster import SteppedCluster, is_append

SCALE = 128
REPLICAS = 8  # the two swarms then stand for 3,000 and 30,000 tasks


@pytest.fixture(autouse=True)
def small_budgets(monkeypatch):
    """Divide all budgets, so that a few nodes stand for hundreds."""
    for module, name in [
        (dispatcher, "STEP_BYTES_MAX"),
        (tables, "OBJECTS_PER_STEP"),
        (supervisor, "OBJECTS_PER_STEP"),
        (supervisor, "SLICE_CHANGES"),
        (reconcilers, "SLICE_CHANGES"),
        (transaction, "SLICE_WORK"),
        (comparison, "SLICE_BYTES"),
        (watch, "RUN_CHANGES_MAX"),
        (place, "SLICE_WORK"),
        (leadership, "TURN_CHANGES_MAX"),
        (leadership, "UNKNOWN_NODES_PER_TURN"),
    ]:
        monkeypatch.setattr(module, name, getattr(module, name) // SCALE)
    monkeypatch.setitem(Store.begin.__kwdefaults__, "changes_max", leadership.TURN_CHANGES_MAX)


class CountingCluster(SteppedCluster):
    longest = None

    def step(self, name, input):
        if self.longest is None or not self[name].leads:
            super().step(name, input)
            return
        with cProfile.Profile(builtins=False) as profile:
            super().step(name, input)
        self.longest = max(self.longest, sum(entry.callcount for entry in profile.getstats()))

    def tick(self):
        super().tick()
        while (leader := self.leader()) and leader.leadership._supervisor.unbuilt:
            self.step(leader.name, Wake(self.wall(leader)))
            if not leader.leadership.clock.is_set:
                break

    def runs(self, count, without=()):
        leader = self.leader()
        tasks = leader.store.tasks() if leader else ()
        return count == sum(
            t.state is TaskState.RUNNING and t.node_id not in without for t in tasks
        )


def longest_step(workers):
    cluster = CountingCluster.formed(3, workers, spec=SwarmSpec(heartbeat_period=0.3))
    ipam = IPAMOptions(configs=(IPAMConfig("10.9.0.0/16"),))
    cluster.ask("m1", CreateNetwork(NetworkSpec("app", ipam=ipam)))
    rules = {"constraints": ["node.role==worker"], "preferences": ["spread=node.labels.zone"]}
    with_tasks = {"image": "web", "replicas": REPLICAS, "restart_delay": 0, **rules}
    for number in range(workers):
        cluster.send(
            "m1", CreateService(service_spec(f"s{number}", networks=["app"], **with_tasks))
        )
    cluster.wait_until(lambda: cluster.runs(workers * REPLICAS))
    lost = ["m1", *(f"w{number}" for number in range(1, workers + 1, 3))]
    ids = {cluster[name].identity.node_id for name in lost}
    for name in lost:
        cluster.crash(name)
    cluster.longest = 0
    cluster.wait_until(lambda: cluster.runs(workers * REPLICAS, ids))
    return cluster.longest


@pytest.mark.long
def test_the_longest_step_after_losing_a_zone_and_the_leader_grows_less_than_threefold():
    longest_step(3)  # generates the code that each class gets on first use
    assert longest_step(30) < 3 * longest_step(3)


def test_a_new_leader_renews_a_lock_before_it_has_rebuilt_its_reconcilers():
    cluster = SteppedCluster.formed(3)
    cluster.ask("m1", CreateService(service_spec("web", image="web", replicas=90)))
    cluster.ask("m1", AcquireLock("id", "name", 60.0, "node-m1", 1))
    cluster.crash("m1")
    cluster.wait_until(cluster.leader)
    leader = cluster.leader()
    cluster.send(leader.name, CreateService(service_spec("later", image="web")))
    cluster.ask(leader.name, RenewLock("id"))
    assert leader.store.get("lock", "id").renewals == 1
    assert leader.leadership._supervisor.unbuilt and leader.store.count("service") == 1
    cluster.wait_until(lambda: leader.store.count("task") > 90)
    assert leader.store.count("service") == 2


def swarm_with_lock(managers):
    cluster = SteppedCluster.formed(managers)
    cluster.ask("m1", CreateService(service_spec("web", image="web", replicas=40)))
    cluster.ask("m1", AcquireLock("id", "name", 60.0, "node-m1", 1))
    return cluster


def test_an_early_renewal_waits_for_the_commit_of_the_previous_one():
    cluster = swarm_with_lock(3)
    cluster.crash("m1")
    leader = cluster.new_leader(besides="m1")
    cluster.ask(leader.name, RenewLock("id"))
    cluster.is_held, calls = is_append, []
    for _ in range(2):
        calls.append(cluster.send(leader.name, RenewLock("id")))
        cluster.tick()
    assert leader.leadership._supervisor.unbuilt and leader.replies.keys().isdisjoint(calls)
    cluster.heal()
    assert [cluster.answer(leader.name, call)[0].renewals for call in calls] == [2, 3]


def test_an_early_renewal_waits_until_a_restart_is_recorded():
    cluster = swarm_with_lock(1)
    host = cluster["m1"]
    cluster.crash("m1")
    cluster.now += 10
    restarted_at = cluster.wall(host)
    cluster.start("m1")
    cluster.wait_until(cluster.leader)
    renewed = cluster.ask("m1", RenewLock("id"))
    assert restarted_at <= host.store.swarm.resumed_at <= renewed.updated_at


def test_an_early_renewal_waits_until_the_members_are_recorded(monkeypatch):
    cluster = swarm_with_lock(3)
    cluster.crash("m1")
    leader = cluster.new_leader(besides="m1")
    unbuilt = leader.leadership._supervisor.unbuilt
    monkeypatch.setattr(leadership.RaftMembership, "needs_write", lambda *_: bool(unbuilt))
    assert unbuilt
    cluster.ask(leader.name, RenewLock("id"))
    assert not unbuilt


def test_an_early_renewal_waits_during_a_leadership_transfer():
    cluster = swarm_with_lock(3)
    cluster.crash("m1")
    leader = cluster.new_leader(besides="m1")
    cluster.ask(leader.name, RenewLock("id"))
    cluster.is_held = lambda packet: True
    leader.node.manager.replica.transfer_leadership()
    call = cluster.send(leader.name, RenewLock("id"))
    cluster.tick()
    assert leader.leadership._supervisor.unbuilt and call not in leader.replies


def test_no_other_write_shares_the_turn_of_an_early_renewal():
    cluster = swarm_with_lock(3)
    cluster.ask("m1", CreateObject("Key", "a", b"1"))
    cluster.crash("m1")
    leader = cluster.new_leader(besides="m1")
    cluster.ask(leader.name, RenewLock("id"))
    leader.leadership._queue.clear()  # only a request at the front could be chained
    leader.leadership._supervisor.finish = lambda tx: pytest.fail("reconcilers ran")
    cluster.send(leader.name, CreateObject("Key", "a", b"2", known_fields="null"))
    cluster.ask(leader.name, RenewLock("id"))
    assert [one.spec.payload for one in leader.store.all("resource")] == [b"1"]


def test_a_long_series_of_renewals_does_not_hold_up_other_requests(monkeypatch):
    cluster = swarm_with_lock(1)
    monkeypatch.setattr(transaction, "SLICE_WORK", 1)
    cluster["m1"].is_disk_held = True
    cluster.send("m1", RenewLock("id"))
    cluster.pump()
    call = cluster.send("m1", CreateObject("Key", "a", b"1"))
    for _ in range(6):  # another renewal waits whenever a turn ends
        cluster.send("m1", RenewLock("id"))
        cluster.wait_until(lambda: cluster["m1"].unsynced)
        cluster.sync("m1")
        cluster.pump()
    assert call in cluster["m1"].replies
