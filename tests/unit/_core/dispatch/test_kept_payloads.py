"""A new session does not repeat the secrets and configs that its node has."""

from pyswarm._core.agent.files import Dependencies
from pyswarm.model import (
    ContainerSpec,
    Node,
    NodeDescription,
    Secret,
    SecretReference,
    SecretSpec,
    replace,
)
from pyswarm.model.encoding.formats import FORMAT, FORMAT_LABEL
from pyswarm.model.session import Assignments, Dependency, OpenSession, Plain
from support.agent_harness import make_task
from support.control_harness import sealed
from support.dispatcher_harness import MANAGERS, DispatcherHarness

A, B = Dependency("secret", "a", "a", sealed(1)), Dependency("secret", "b", "b", sealed(2))
KEPT_A = replace(A, payload=Plain(b""), is_kept=True)
TASK = make_task(container=ContainerSpec("web", secrets=[SecretReference(id, id) for id in "ab"]))


def opened_by_a_node_with_a(*tasks):
    """Return a harness, and the first assignments of the session."""
    node = Node("n1", description=NodeDescription("n", engine_labels={FORMAT_LABEL: str(FORMAT)}))
    harness, request = DispatcherHarness("n1"), OpenSession("", node.description, payloads=("a",))
    harness.write(
        node, *(Secret(one.id, SecretSpec(one.id), one.payload) for one in (A, B)), *tasks
    )
    harness.dispatcher.opened(node, "n1", harness.store, MANAGERS, harness.now, request)
    return harness, harness.said()[-1]


def assignments(*dependencies):
    return Assignments("s", 1, True, dependencies=dependencies)


def test_the_first_assignments_leave_out_the_payloads_that_the_node_has():
    _, message = opened_by_a_node_with_a(TASK)
    assert message.dependencies == (KEPT_A, B)


def test_later_assignments_have_the_payloads_that_the_first_ones_took_away():
    harness, _ = opened_by_a_node_with_a()
    (message,) = harness.commit(TASK)
    assert message.dependencies == (A, B)


def test_a_node_asks_again_only_for_registry_credentials():
    node = Dependencies()
    node.update(assignments(A, Dependency("registry", "t1", "", sealed())))
    assert node.ids() == ("a",)


def test_a_node_adds_the_payloads_that_were_left_out():
    node = Dependencies()
    node.update(assignments(A))
    assert node.completed(assignments(KEPT_A, B)) == assignments(A, B)


def test_a_payload_survives_any_number_of_incomplete_assignments():
    node = Dependencies()
    for dependency in (A, KEPT_A, B):
        node.note_part(assignments(dependency))
    assert node.ids() == ("a", "b")
    assert node.completed(assignments(KEPT_A)) == assignments(A)


def test_a_payload_of_a_part_is_gone_after_complete_assignments_without_it():
    node = Dependencies()
    node.note_part(assignments(A))
    node.update(assignments(B))
    assert node.ids() == ("b",)
    assert node.completed(assignments(KEPT_A)) is None
