"""For how long a manager's certificate counts, and what the swarm records about demotions."""

import pytest

from pyswarm._core.node.members import rights
from pyswarm.model import Demotion, Identity, Node, NodeSpec, Role, RootCAState, replace
from pyswarm.model.session import Trust
from support.control_harness import WHY
from support.stored_state import State

MANAGER, WORKER = Role.MANAGER, Role.WORKER
OTHER = Demotion("other", 1e5, 1e10)
NOW = 10_000


@pytest.mark.parametrize(
    ("id", "since", "role"),
    [
        ("gone", 99, Role.WORKER),
        ("former", 10, Role.WORKER),
        ("former", 11, Role.MANAGER),
        ("other", 0, Role.MANAGER),
    ],
)
def test_a_managers_certificate_counts_until_its_demotion_or_removal(id, since, role):
    known = rights.Rights(Trust(removed=("gone",), demoted=(("former", 10.0),)))
    assert known.identity_of(Identity(id, Role.MANAGER, "s"), since).role is role
    assert known.is_removed(id) == (id == "gone")


def become(state, role, desired):
    """Change the roles of the node, and return the swarm's demotions."""
    state.now = NOW
    tx = state.begin()
    rights.record_role_changes(tx)
    spec = NodeSpec(desired_role=desired)
    tx.change(tx.node("n"), WHY, role=role, spec=spec, addr=str(tx.version))
    rights.record_role_changes(tx)
    state.store.install(tx)
    return state.store.swarm.demoted


def swarm_with(role, key=b"own"):
    state = State(Node("n", role=role), format=6, demoted=(OTHER,))
    state.put(replace(state.store.swarm, root_ca=RootCAState(key=key)))
    return state


def test_a_role_change_that_is_only_desired_is_no_demotion():
    state = swarm_with(WORKER)
    assert become(state, WORKER, desired=MANAGER) == (OTHER,)
    assert become(state, MANAGER, desired=WORKER) == (OTHER,)


@pytest.mark.parametrize(
    ("key", "until"), [(b"own", NOW - 1800), (b"", NOW)], ids=["own CA", "external CA"]
)
def test_a_demotion_is_recorded_once_for_the_lifetime_of_a_certificate(key, until):
    state = swarm_with(MANAGER, key)
    demotion = Demotion("n", until, NOW + state.store.swarm.spec.ca.node_cert_expiry)
    for _ in range(2):
        assert become(state, WORKER, desired=WORKER) == (OTHER, demotion)


def test_a_promotion_lifts_the_demotion():
    state = swarm_with(MANAGER)
    _, demotion = become(state, WORKER, desired=WORKER)
    assert become(state, WORKER, desired=MANAGER) == (OTHER, replace(demotion, is_lifted=True))


def test_a_second_demotion_covers_the_certificates_issued_since_the_first():
    state = swarm_with(MANAGER, key=b"")
    become(state, WORKER, desired=WORKER)
    become(state, WORKER, desired=MANAGER)
    state.put(replace(state.store.swarm, certificates_until=1e9))
    assert become(state, WORKER, desired=WORKER) == (OTHER, Demotion("n", NOW + 1, 1e9))
