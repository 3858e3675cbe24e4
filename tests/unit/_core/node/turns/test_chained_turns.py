"""Applies of one name share a round of replication, and each keeps its own entry and answer."""

import pytest

from pyswarm._base.machine import Reason
from pyswarm._core.node.coordination.objects import find_object
from pyswarm._core.node.turns import chained_turns
from pyswarm._core.node.turns.turn import ignore_outcome
from pyswarm.errors import ResourceExhausted
from pyswarm.model import service_spec
from pyswarm.model.requests import CreateObject, CreateService, RemoveObject
from support.stepped_cluster import SteppedCluster


def apply(value, name="key", **fields):
    return CreateObject("Key", name, f'"{value}"'.encode(), known_fields="null", **fields)


@pytest.fixture
def cluster():
    cluster = SteppedCluster.formed()
    for name in "key", "other":
        cluster.ask("m1", apply("first", name))
    cluster.settle()
    return cluster


def propose(cluster, bodies, ids=None):
    """Queue requests behind a turn, and stop once the leader has proposed what follows it. Return
    their tokens, and the number of entries that it has proposed."""
    leader, version = cluster["m1"], cluster["m1"].store.version + 1
    cluster.send("m1", apply("busy", "other"))
    ids = ids or [f"chain-{number}" for number in range(len(bodies))]
    tokens = [cluster.send("m1", body, id) for body, id in zip(bodies, ids, strict=True)]
    cluster.is_lost = lambda packet: leader.store.version >= version
    cluster.pump()
    cluster.heal()
    assert leader.store.version == version
    return tokens, leader.node.manager.replica.last_index - version


def results(cluster, tokens):
    answers = [cluster.answer("m1", token) for token in tokens]
    cluster.settle()
    cluster.check()
    return [error or value for value, error in answers]


def test_each_apply_has_its_own_version_on_every_manager(cluster):
    watches = [host.store.watch(kinds=["resource"]) for host in cluster.managers()]
    tokens, entries = propose(cluster, [apply(0), apply(1), apply(2, "other"), apply(3, "KEY")])
    written = results(cluster, tokens)
    assert entries == 3
    assert [one.version - written[0].version for one in written] == [0, 1, 1, 2]
    assert [one.spec.payload for one in written] == [b'"0"', b'"1"', b'"2"', b'"3"']
    for watch in watches:
        assert [change.new for commit in watch.take()[1:] for change in commit.changes] == written


@pytest.mark.parametrize("between", ["creation", "removal", "expiry"])
def test_a_request_that_concerns_the_reconcilers_ends_the_chain(cluster, between):
    store = cluster["m1"].store
    body = {
        "creation": apply(2, "new"),
        "removal": RemoveObject(find_object(store, "Key", "other").id),
        "expiry": apply(2),
    }[between]
    second = apply(1, deadline=store.stamp - 1 if between == "expiry" else 0.0)
    tokens, entries = propose(cluster, [apply(0), second, body, apply(3)])
    assert entries == 2
    assert results(cluster, tokens)[-1] == find_object(store, "Key", "key")


def test_no_chain_follows_a_turn_that_changes_other_kinds(cluster):
    service = CreateService(service_spec("web", image="web"))
    assert propose(cluster, [service, apply(0), apply(1)])[1] == 1


def test_a_retry_gets_its_first_answer(cluster):
    bodies = [apply(0), apply(1), apply(2), apply(1), apply(3, "other")]
    tokens, _ = propose(cluster, bodies, ids=[*"abcbd"])
    _, first, last, retried, _ = results(cluster, tokens)
    assert retried == first
    assert find_object(cluster["m1"].store, "Key", "key") == last


@pytest.mark.parametrize(
    ("limit", "value"), [("CHAINED_REQUESTS_MAX", 2), ("TURN_BYTES_MAX", 25_000)]
)
def test_a_chain_is_limited(cluster, monkeypatch, limit, value):
    monkeypatch.setattr(chained_turns, limit, value)
    tokens, entries = propose(cluster, [apply(str(number) * 10_000) for number in range(6)])
    assert entries == 3
    assert [one.generation for one in results(cluster, tokens)] == [*range(2, 8)]


def test_the_quota_counts_the_earlier_turns_of_a_chain(cluster):
    store = cluster["m1"].store
    quota = store.state_bytes + 25_000
    leadership = cluster["m1"].leadership
    leadership.submit_alone(
        lambda tx: tx.change(tx.swarm, Reason("quota"), state_quota=quota), ignore_outcome
    )
    cluster.wait_until(lambda: store.swarm.state_quota == quota)
    tokens, entries = propose(cluster, [apply("x" * size) for size in (10_000, 20_000, 30_000)])
    refused = [isinstance(one, ResourceExhausted) for one in results(cluster, tokens)]
    assert (entries, refused) == (3, [False, False, True])


def test_all_callers_learn_that_the_leadership_was_lost(cluster):
    tokens, entries = propose(cluster, [apply(number) for number in range(3)])
    cluster.cut_off("m1")
    assert [cluster.error("m1", token).outcome for token in tokens] == ["unknown"] * entries
    leader = cluster.new_leader(besides="m1")
    cluster.heal()
    retried = [cluster.ask(leader.name, apply(n), f"chain-{n}") for n in range(3)]
    assert [one.generation for one in retried] == [2, 3, 4]
    cluster.settle()
    cluster.check()
