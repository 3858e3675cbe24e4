"""Which secrets a node and its tasks get, and when they lose them."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from pyswarm._core.agent import task_context
from pyswarm._core.agent.context import own_addresses
from pyswarm._core.agent.files import Dependencies
from pyswarm._core.dispatch.session import Session, is_stable
from pyswarm._runtime.plugins.secret_drivers import SecretDrivers, checked_secret_drivers
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    Config,
    ConfigSpec,
    ContainerSpec,
    NetworkAttachment,
    Node,
    NodeDescription,
    Predecessors,
    Secret,
    SecretReference,
    SecretSpec,
    Task,
    TaskSpec,
    TaskState,
    replace,
)
from pyswarm.model.auth import auth_text
from pyswarm.model.formats import FORMAT
from pyswarm.model.resources import GenericResource
from pyswarm.model.session import Assignments, Dependency, Driven
from pyswarm.model.specs import Driver
from support.control_harness import sealed
from support.dispatcher_harness import DispatcherHarness

SECRET = Secret("id", SecretSpec("key"), sealed())
DRIVEN = Secret("id", SecretSpec("key", driver=Driver("vault")))
CONTAINER = ContainerSpec(
    image="web", secrets=[SecretReference("id", "key", "key")], registry_auth=auth_text(sealed(3))
)
TASK = Task(
    id="t",
    service_id="s",
    spec=TaskSpec(container=CONTAINER),
    node_id="n",
    state=TaskState.RUNNING,
    desired_state=TaskState.RUNNING,
)


def connected(*objects, **options):
    harness, session, node = (
        DispatcherHarness("n"),
        Session("s", "n", "n:1", period=5, deadline=15, **options),
        Dependencies(),
    )
    harness.write(replace(harness.store.swarm, format=FORMAT), *objects)
    node.update(session.full(harness.store.tasks(), harness.store))
    return harness.store, session, node


@pytest.mark.parametrize("desired", [TaskState.RUNNING, TaskState.SHUTDOWN])
def test_a_node_loses_the_secrets_of_a_failed_task(desired):
    store, session, node = connected(SECRET, TASK)
    assert [file.payload for file in node.files_of(TASK)] == [sealed(), sealed(3)]
    session.changed(TASK, replace(TASK, state=TaskState.FAILED, desired_state=desired))
    node.update(session.difference(store))
    assert node.keys() == ()
    session.removed("t")
    assert (session.difference(store).removed_tasks, len(session)) == (("t",), 0)


def test_only_full_assignments_replace_what_a_node_has():
    store, session, node = connected(SECRET, TASK)
    session.changed(None, replace(TASK, id="deleted"))
    node.update(session.difference(store))
    assert node.keys() == (("secret", "id"), ("registry", "t"))
    node.update(session.full([TASK], store))
    assert len(node.keys()) == 2
    session.changed(None, TASK)
    node.update(message := session.full([], store))
    assert node.keys() == message.tasks == ()


def test_a_task_that_moves_takes_its_secrets_along():
    harness = DispatcherHarness("n")
    harness.write(SECRET, TASK)
    harness.open("n")
    (message,) = harness.commit(replace(TASK, node_id="other"))
    assert (message.removed_tasks, len(message.removed_dependencies)) == (("t",), 2)


@pytest.mark.parametrize(
    ("name", "fields", "first"),
    [
        ("a_v2", {}, "a_v2"),
        ("a_v2", {"version_of": "b"}, "b"),
        ("a_v2", {"predecessors": Predecessors("c")}, "c"),
        ("a", {}, ""),
        ("a_v2", {"has_recorded_origin": False}, ""),
    ],
)
def test_a_version_of_a_secret_names_its_recorded_origin(name, fields, first):
    _, _, node = connected(
        replace(SECRET, spec=SecretSpec(name), **{"has_recorded_origin": True} | fields), TASK
    )
    assert node.find("secret", "id", "t").first_name == first


def test_a_task_is_sent_again_if_anything_but_its_status_changes():
    fields = dict.fromkeys(
        (
            "desired_state",
            "spec",
            "networks",
            "endpoint",
            "assigned_generic",
            "volumes",
            "is_timed_out",
        )
    )
    old = SimpleNamespace(state=TaskState.RUNNING, **fields)
    assert is_stable(old, old) and not any(
        is_stable(old, SimpleNamespace(**vars(old) | {one: 1})) for one in fields
    )


def test_a_part_waits_until_the_one_before_it_is_confirmed():
    _, session, _ = connected(format=2)
    for sequence in 1, 2:
        session.queue(Assignments("s", sequence, False, more=True))
    for confirmed, sent in (0, [1]), (0, []), (1, [2]):
        session.confirm(confirmed)
        assert [part.sequence for part in session.take_sendable()] == sent


def test_an_older_agents_task_stays_paused_until_it_is_past_its_payloads():
    store, session, _ = connected(DRIVEN, task := replace(TASK, state=TaskState.ASSIGNED), format=7)
    session.changed(task, replace(task, state=TaskState.ACCEPTED))
    assert session.difference(store) is None
    session.changed(task, TASK)
    assert session.difference(store).tasks == (TASK,)


def test_a_task_learns_its_units_and_shares():
    units = (
        GenericResource("a", 2),
        GenericResource("b", names=("x",), thousandths=250),
        GenericResource("c", 1, numbered=("0",)),
    )
    env = task_context(replace(TASK, assigned_generic=units), hostname="h").env
    assert {name: value for name, value in env.items() if name[-2] == "_"} == {
        "DOCKER_RESOURCE_A": "2",
        "DOCKER_RESOURCE_B": "x",
        "DOCKER_RESOURCE_C": "1",
        "PYSWARM_UNITS_B": "x",
        "PYSWARM_UNITS_C": "0",
        "PYSWARM_SHARE_B": "0.25",
    }


@pytest.mark.parametrize(
    ("addresses", "expected"), [((), ["10.0.0.1"]), (("10.0.1.1/24",), ["10.0.1.1"])]
)
def test_the_ingress_address_counts_only_without_another(addresses, expected):
    networks = NetworkAttachment("ingress", ("10.0.0.1/24",)), NetworkAttachment("own", addresses)
    assert (
        own_addresses(SimpleNamespace(networks=networks, spec=Mock(networks=[Mock(target="own")])))
        == expected
    )


class Leader:
    """What the drivers see of their node."""

    def __init__(self):
        self.harness, self.faults, self.answers, self.is_leader = (
            DispatcherHarness(),
            Mock(),
            [],
            True,
        )
        self.harness.write(DRIVEN, TASK, Config("id", ConfigSpec("key", driver=Driver("vault"))))
        self.store, self.config = self.harness.store, Mock()
        self.drivers = SecretDrivers(self, self.faults, self.answers.append)
        self.drivers.register("vault", self.vault)
        self.result, self.asked = b"payload", []

    async def vault(self, request):
        self.asked.append((request.image, request.node_hostname))
        return self.result

    async def fetch(self, task="t", id="id", driver="vault", kind="secret"):
        placeholder = Dependency(kind, id, "key", Driven(Driver(driver)))
        self.drivers.fetch(SimpleNamespace(task_id=task, placeholders=[placeholder]))
        await trio.sleep(0.01)
        (answer,) = self.answers.pop().answers
        return answer.error or answer.payload.data


@pytest.mark.virtual_time
async def test_only_the_leader_asks_a_driver_and_only_for_a_task_that_should_run(caplog):
    leader = Leader()
    async with leader.drivers.running():
        assert await leader.fetch() == b"payload" and not caplog.text
        leader.harness.write(
            Node("n", description=NodeDescription(hostname="host")),
            replace(TASK, spec=TaskSpec()),
            replace(TASK, id="stopped", desired_state=TaskState.SHUTDOWN),
        )
        leader.result = bytes(600_000)
        for kind in "secret", "config":
            assert f"{kind} data must be" in await leader.fetch(kind=kind)
        assert (
            await leader.fetch(driver="other") in caplog.text
            and 'plugin "other" not' in caplog.text
        )
        refused = {
            await leader.fetch("stopped"),
            await leader.fetch("gone"),
            await leader.fetch(id="gone"),
        }
        leader.is_leader = False
        assert {*refused, await leader.fetch()} == {"secret key not found"}
    assert leader.asked == [("web", ""), ("", "host"), ("", "host")]


@pytest.mark.virtual_time
@pytest.mark.parametrize("end", ["success", "election", "removal"])
async def test_a_drivers_failure_is_reported_for_as_long_as_it_matters(end):
    leader = Leader()
    async with leader.drivers.running():
        for round in range(2):
            leader.harness.write(DRIVEN)
            leader.result, leader.is_leader = None, True
            assert (
                await leader.fetch()
                == await leader.fetch()
                == "secret key: driver vault failed: TypeError"
            )
            await trio.sleep(5)
            assert leader.faults.note_failure.called and leader.faults.clear.call_count == round
            assert len(leader.drivers._nursery.child_tasks) == 1
            leader.result, leader.is_leader = "text", end != "election"
            leader.harness.write(gone=[("secret", "id")] * (end == "removal"))
            await leader.fetch()
            await trio.sleep(5)
            assert leader.faults.clear.call_count == round + 1


def test_drivers_are_checked_and_outlive_a_rejoin():
    drivers = SecretDrivers(None, None, None)
    for given in [abs], {1: abs}, {"a b": abs}, {"a,b": abs}, {"a": 1}:
        with pytest.raises(InvalidArgument):
            checked_secret_drivers(given)
    with pytest.raises(InvalidArgument):
        drivers.register("a", 1)
    drivers.inherit(Leader().drivers)
    drivers.check("vault")


@pytest.mark.parametrize(("stored", "sent"), [("COMPLETE", "SHUTDOWN"), ("REMOVE", "REMOVE")])
def test_a_task_beyond_its_time_limit_is_told_to_stop(stored, sent):
    store, session, _ = connected(SECRET, TASK)
    session.changed(TASK, replace(TASK, is_timed_out=True, desired_state=TaskState[stored]))
    assert session.difference(store).tasks[0].desired_state is TaskState[sent]
