"""Secret and config drivers in a swarm: who is asked for, who waits, and what a task receives."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from pyswarm import Cluster, InvalidArgument, TaskState
from pyswarm._runtime.plugins.secret_drivers import CALLS_MAX
from pyswarm.model import Task, TaskSpec
from pyswarm.model.rules.backoff import failures_for_delay
from pyswarm.testing import LocalSwarm

WEB = {"image": "app", "secrets": ["key"]}
ON_WORKER = {**WEB, "constraints": ["node.role==worker"]}


class Vault:
    """A driver whose payload is the task's id, and an image that records what it receives."""

    def __init__(self, delay=0):
        self.delay, self.is_sealed = delay, False
        self.asked, self.received = [], {}

    async def __call__(self, request):
        self.asked.append(request.task_id)
        await trio.sleep(self.delay)
        if self.is_sealed:
            raise ConnectionError("the token s.1234 was refused")
        return request.task_id

    async def app(self, task):
        assert task.id not in self.received
        self.received[task.id] = {file.data.decode() for file in task.files.values()}
        await trio.sleep_forever()

    def assert_each_got_its_own(self, count):
        assert len(self.asked) == count
        assert self.received == {id: {id} for id in self.asked}


@asynccontextmanager
async def swarm_with(vault, managers=1, workers=1, **others):
    options = {"images": {"app": vault.app}, "secret_drivers": {"vault": vault, **others}}
    async with LocalSwarm(
        managers, workers, virtual_time=True, heartbeat_period=5, **options
    ) as swarm:
        leader = await swarm.leader()
        await leader.secrets.create("key", driver="vault")
        yield swarm, leader


async def test_each_task_gets_its_own_payload_which_its_node_deletes_at_its_end():
    async with swarm_with(vault := Vault()) as (swarm, leader):
        web = await leader.services.create("web", replicas=4, **WEB)
        await web.wait_converged()
        await web.update(force=True)
        await web.wait_converged()
        vault.assert_each_got_its_own(8)
        await web.scale(0)
        await swarm.advance(2)
        assert [node._store_backend.node.machine.agent.payloads() for node in swarm.nodes] == [
            (),
            (),
        ]


async def test_a_task_has_one_payload_in_its_file_its_variable_and_its_templates():
    async with swarm_with(vault := Vault()) as (_, leader):
        await leader.configs.create("conf", '{{ secret "key" }}', templating="golang")
        uses = {"configs": ["conf"], "env_secrets": {"KEY": "key"}}
        await (await leader.services.create("web", replicas=4, **WEB, **uses)).wait_converged()
        vault.assert_each_got_its_own(4)


async def test_a_new_leader_asks_only_for_the_tasks_that_wait():
    async with swarm_with(vault := Vault(delay=3), managers=3) as (swarm, leader):
        web = await leader.services.create("web", **ON_WORKER)
        await web.wait_converged()
        await web.scale(2)
        await swarm.advance(1)
        running, waiting = vault.asked
        assert (await leader.tasks.get(waiting)).message == "preparing: waiting for a secret driver"
        await swarm.crash(leader)
        await swarm.advance(20)
        assert vault.asked == [running, waiting, waiting]
        assert vault.received == {running: {running}, waiting: {waiting}}


@pytest.mark.parametrize("away_s", [0, 4])
async def test_a_waiting_task_survives_the_restart_of_its_node(away_s):
    async with swarm_with(vault := Vault(delay=3)) as (swarm, leader):
        web = await leader.services.create("web", restart_condition="none", **ON_WORKER)
        await swarm.advance(1)
        name = await swarm.crash(swarm.workers[0])
        await swarm.advance(away_s)
        await swarm.restart(name)
        await swarm.advance(5)
        (task,) = await web.running()
        assert vault.received == {task.id: {task.id}}
        assert len(vault.asked) == (2 if away_s else 1)  # only a lost answer is fetched again


async def test_a_hanging_driver_delays_no_other_task_driver_or_stop():
    async def other(request):
        return "other"

    async with swarm_with(vault := Vault(delay=3600), other=other) as (swarm, leader):
        await leader.secrets.create("other", driver="other")
        web = await leader.services.create("web", replicas=CALLS_MAX + 5, **ON_WORKER)
        await swarm.advance(0.5)
        await leader.services.create("plain", **ON_WORKER | {"secrets": []})
        await leader.services.create("other", **ON_WORKER | {"secrets": ["other"]})
        await swarm.advance(0.5)
        assert sorted(map(list, vault.received.values())) == [[], ["other"]]
        await web.remove(wait=True, timeout=1)
        await swarm.advance(10)
        assert len(vault.asked) == CALLS_MAX  # the queued calls were dropped with their tasks


async def test_a_secret_that_hangs_for_many_tasks_delays_no_other_secret_of_its_driver():
    async def driver(request):
        await trio.sleep(3600 if request.name == "key" else 0)
        return "other"

    async with swarm_with(vault := Vault(), workers=0) as (swarm, leader):
        leader.secrets.register_driver("vault", driver)
        await leader.secrets.create("other", driver="vault")
        await leader.services.create("web", replicas=2 * CALLS_MAX, **WEB)
        await swarm.advance(0.5)
        await leader.services.create("other", image="app", secrets=["other"])
        await swarm.advance(0.5)
        assert list(vault.received.values()) == [{"other"}]


async def test_a_former_leader_drops_its_queued_calls():
    async with swarm_with(vault := Vault(delay=3600), managers=2) as (swarm, leader):
        await leader.services.create("web", replicas=CALLS_MAX + 1, **ON_WORKER)
        await swarm.advance(0.5)
        tasks = await leader.tasks.list()
        await (await leader.nodes.get(leader.node_id)).demote()
        await swarm.advance(12)
        first_tasks = [task.id for task in tasks]
        assert sorted(map(vault.asked.count, first_tasks)) == [1] + [2] * CALLS_MAX


@pytest.mark.parametrize("size", [0, 512_000])
async def test_a_payload_of_an_invalid_size_rejects_the_task(size):
    async with swarm_with(Vault(), workers=0) as (swarm, leader):
        leader.secrets.register_driver("vault", lambda request: bytes(size))
        web = await leader.services.create("web", restart_condition="none", **WEB)
        await swarm.advance(1)
        assert (await web.tasks())[0].err.startswith("secret key: driver vault: secret data must")


@pytest.mark.parametrize(
    ("state", "err", "counted"),
    [
        (TaskState.REJECTED, "config c: driver vault failed: OSError", [1, 3]),
        (TaskState.FAILED, "config c: driver vault failed: OSError", [1, 9]),
        (TaskState.REJECTED, "no such image", [1, 9]),
    ],
)
def test_only_a_drivers_failures_have_a_short_back_off(state, err, counted):
    task = Task("t", "web", TaskSpec(), state=state, err=err)
    assert [failures_for_delay(task, failures) for failures in (1, 9)] == counted


async def test_the_time_in_the_queue_does_not_count_towards_the_timeout():
    async with swarm_with(vault := Vault(delay=3), workers=0) as (swarm, leader):
        await leader.services.create("web", replicas=CALLS_MAX + 1, **WEB)
        await swarm.advance(7)
        vault.assert_each_got_its_own(CALLS_MAX + 1)


async def test_an_error_reaches_only_its_task_and_ends_with_its_cause():
    async with swarm_with(vault := Vault()) as (swarm, leader):
        web = await leader.services.create("web", **ON_WORKER)
        await web.wait_converged()
        vault.is_sealed = True
        await web.scale(2)
        await swarm.advance(10)
        assert len(await web.running()) == 1
        rejected = {(t.message, t.err) for t in await web.tasks() if t.state is TaskState.REJECTED}
        assert rejected == {("preparing", "secret key: driver vault failed: ConnectionError")}
        vault.is_sealed = False
        await swarm.advance(30)
        assert len(await web.running()) == 2


@pytest.mark.parametrize("end", ["success", "removal", "new leader"])
async def test_health_names_a_failing_driver_for_as_long_as_it_matters(end):
    async def problems():
        reports = [await manager.health() for manager in swarm.managers]
        return [
            one.message for health in reports for one in health.problems if one.code == "plugin"
        ]

    async with swarm_with(vault := Vault(), managers=3, workers=0) as (swarm, leader):
        vault.is_sealed = True
        web = await leader.services.create("web", **WEB)
        await swarm.advance(20)
        found = await problems()
        assert len(found) == 3 and "s.1234" not in found[0]
        assert "secret driver vault is failing" in found[0] and "ConnectionError" in found[0]
        vault.is_sealed = False
        await (web.update(force=True) if end == "success" else web.remove())
        if end == "removal":
            await (await leader.secrets.get("key")).remove()
        elif end == "new leader":
            await swarm.pause(leader, 3)
        await swarm.advance(15)
        assert await problems() == []


async def test_a_long_outage_stays_visible_and_ends_without_a_long_back_off():
    async with swarm_with(vault := Vault(), workers=0) as (swarm, leader):
        vault.is_sealed = True
        web = await leader.services.create("web", **WEB)
        for _ in range(10):
            await swarm.advance(30)
            assert "plugin" in [problem.code for problem in (await leader.health()).problems]
        vault.is_sealed = False
        await swarm.advance(30)
        assert await web.running()


async def test_only_text_and_bytes_are_payloads():
    """A number is the dangerous case, because ``bytes(n)`` would be a secret of n zero bytes."""
    answers = ["text", b"text", bytearray(b"text"), memoryview(b"text"), 16, None, [1, 2], True]

    async def answer(request):
        return answers[int(request.task_name.split(".")[1]) - 1]

    async with swarm_with(vault := Vault(), workers=0) as (swarm, leader):
        leader.secrets.register_driver("vault", answer)
        web = await leader.services.create("web", replicas=8, restart_condition="none", **WEB)
        await swarm.advance(1)
        assert list(vault.received.values()) == [{"text"}] * 4
        errors = [task.err for task in await web.tasks() if task.slot > 4]
        assert errors == ["secret key: driver vault failed: TypeError"] * 4


async def test_a_leader_without_the_driver_hands_over_to_a_manager_that_has_it():
    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        follower = next(node for node in swarm.managers if not node.is_leader)
        node = await swarm.restart(await swarm.stop(follower), secret_drivers={"vault": Vault()})
        await swarm.advance(5)
        assert node.is_leader


@pytest.mark.parametrize(
    ("drivers", "error"),
    [
        (partial(print, "s.1234"), "must map names to functions, but it is a partial"),
        *(({name: print}, "invalid name") for name in ("", "a,b", "a b", 1)),
        ({"vault": lambda: b"x"}, "the driver vault"),
    ],
)
async def test_invalid_drivers_are_refused_before_the_node_starts(drivers, error):
    with pytest.raises(InvalidArgument, match=error):
        await Cluster.init(secret_drivers=drivers).start()
