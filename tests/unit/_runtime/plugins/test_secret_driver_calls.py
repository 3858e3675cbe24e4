"""When the leader calls a secret driver, and for how long it reports a failure."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from pyswarm._runtime.plugins.secret_drivers import SecretDrivers, checked_secret_drivers
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    Config,
    ConfigSpec,
    ContainerSpec,
    Node,
    NodeDescription,
    Secret,
    SecretReference,
    SecretSpec,
    Task,
    TaskSpec,
    TaskState,
    replace,
)
from pyswarm.model.session import Dependency, Driven
from pyswarm.model.specs import Driver
from support.dispatcher_harness import DispatcherHarness

pytestmark = pytest.mark.virtual_time

DRIVEN = Secret("id", SecretSpec("key", driver=Driver("vault")))
CONTAINER = ContainerSpec(image="web", secrets=[SecretReference("id", "key", "key")])
TASK = Task("t", "s", TaskSpec(CONTAINER), node_id="n", desired_state=TaskState.RUNNING)
NOT_FOUND = "secret key not found"


class Leader:
    """What the drivers see of their node."""

    def __init__(self):
        self.harness = DispatcherHarness()
        self.faults = Mock()
        self.answers = []
        self.is_leader = True
        self.harness.write(DRIVEN, TASK, Config("id", ConfigSpec("key", driver=Driver("vault"))))
        self.store, self.config = self.harness.store, Mock()
        self.drivers = SecretDrivers(self, self.faults, self.answers.append, lambda *event: None)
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

    async def fail_once(self):
        self.result = None
        assert await self.fetch() == "secret key: driver vault failed: TypeError"
        self.result = "payload"


@asynccontextmanager
async def running_leader():
    leader = Leader()
    async with leader.drivers.running():
        yield leader


async def test_a_payload_is_delivered_without_a_log_line(caplog):
    async with running_leader() as leader:
        assert await leader.fetch() == b"payload"
    assert not caplog.text


async def test_a_driver_learns_the_image_and_the_hostname_as_far_as_they_are_known():
    async with running_leader() as leader:
        await leader.fetch()
        leader.harness.write(Node("n", description=NodeDescription(hostname="host")))
        leader.harness.write(replace(TASK, spec=TaskSpec()))
        await leader.fetch()
    assert leader.asked == [("web", ""), ("", "host")]


@pytest.mark.parametrize("kind", ["secret", "config"])
async def test_an_oversized_payload_is_refused(kind):
    async with running_leader() as leader:
        leader.result = bytes(600_000)
        assert f"{kind} data must be" in await leader.fetch(kind=kind)


async def test_an_unknown_driver_is_reported_to_the_task_and_logged(caplog):
    async with running_leader() as leader:
        error = await leader.fetch(driver="other")
    assert 'plugin "other" not' in error
    assert error in caplog.text


async def test_no_driver_is_asked_for_a_task_that_should_stop():
    async with running_leader() as leader:
        leader.harness.write(replace(TASK, desired_state=TaskState.SHUTDOWN))
        assert await leader.fetch() == NOT_FOUND
    assert not leader.asked


@pytest.mark.parametrize("wanted", [{"task": "gone"}, {"id": "gone"}])
async def test_no_driver_is_asked_for_a_removed_task_or_secret(wanted):
    async with running_leader() as leader:
        assert await leader.fetch(**wanted) == NOT_FOUND
    assert not leader.asked


async def test_a_follower_asks_no_driver():
    async with running_leader() as leader:
        leader.is_leader = False
        assert await leader.fetch() == NOT_FOUND
    assert not leader.asked


async def test_a_failure_is_reported_until_the_driver_answers():
    async with running_leader() as leader:
        await leader.fail_once()
        await trio.sleep(5)
        leader.faults.note_failure.assert_called()
        leader.faults.clear.assert_not_called()
        await leader.fetch()
        await trio.sleep(5)
        leader.faults.clear.assert_called_once()


async def test_the_report_ends_once_when_the_secret_is_removed():
    async with running_leader() as leader:
        await leader.fail_once()
        await leader.fail_once()
        leader.harness.write(gone=[("secret", "id")])
        await trio.sleep(5)
        leader.faults.clear.assert_called_once()


async def test_the_report_ends_each_time_that_the_node_stops_leading():
    async with running_leader() as leader:
        for term in 1, 2:
            leader.is_leader = True
            await leader.fail_once()
            leader.is_leader = False
            await trio.sleep(5)
            assert leader.faults.clear.call_count == term


@pytest.mark.parametrize("given", [[abs], {1: abs}, {"a b": abs}, {"a,b": abs}, {"a": 1}])
def test_drivers_must_be_functions_with_valid_names(given):
    with pytest.raises(InvalidArgument):
        checked_secret_drivers(given)


def test_only_a_function_can_be_registered():
    with pytest.raises(InvalidArgument):
        Leader().drivers.register("a", 1)


async def test_a_node_that_joins_again_keeps_its_drivers():
    former = Leader()
    former.drivers.register("earlier", former.vault)
    async with running_leader() as leader:
        leader.drivers.inherit(former.drivers)
        assert await leader.fetch(driver="earlier") == b"payload"
