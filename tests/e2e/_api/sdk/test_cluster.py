"""Every collection and method of ``Cluster``, on a running single-node swarm."""

from __future__ import annotations

import sys
import threading
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from pyswarm import Cluster, MemoryNetwork, ProcessExecutor, service_spec
from pyswarm._api.sdk import Blocked, Converged, Failed
from pyswarm._core.node.queries.whatif import AddService, ChangeService, Drain, Lose, Remove, Scale
from pyswarm.errors import Compacted, DeadlineExceeded, FailedPrecondition, NotFound, Unavailable
from pyswarm.executors import CallableExecutor
from pyswarm.model import (
    Availability,
    ContainerSpec,
    NodeState,
    Replicated,
    Role,
    ServiceSpec,
    TaskSpec,
    TaskState,
    UpdateState,
)
from pyswarm.storage import MemoryDirectory
from pyswarm.testing import LocalSwarm
from support.swarms import WAIT_S, executor, one_node, until


def spec(name: str, image: str = "sleeper", replicas: int = 1, **container: Any) -> ServiceSpec:
    task = TaskSpec(container=ContainerSpec(image, **container))
    return ServiceSpec(name, task, Replicated(replicas))


async def converged(service: Any) -> Converged:
    outcome = await service.wait_converged(timeout=WAIT_S)
    assert isinstance(outcome, Converged), outcome
    return outcome


# -- services


async def test_service_is_created_scaled_updated_rolled_back_and_removed() -> None:
    async with one_node() as cluster:
        web = await cluster.services.create(spec("web", replicas=3))
        assert (web.name, web.spec.mode.replicas) == ("web", 3)
        outcome = await converged(web)
        assert [task.slot for task in outcome.tasks] == [1, 2, 3]

        for reference in ("web", web.id, web.id[:10]):
            assert await cluster.services.get(reference) == web
        assert await cluster.services.list(name="we") == [web]
        assert await cluster.services.list(name="db") == []

        await web.scale(1)
        assert len((await converged(web)).tasks) == 1
        assert len(await web.running()) == 1

        await web.update(env=["MODE=fast"], update_parallelism=2, update_monitor=0.2)
        assert web.value.spec.update.parallelism == 2
        assert web.value.spec.task.container.image == "sleeper"
        [task] = (await converged(web)).tasks
        assert task.spec.container is not None
        assert task.spec.container.env == ("MODE=fast",)

        await web.rollback()
        [task] = (await converged(web)).tasks
        assert task.spec.container is not None
        assert task.spec.container.env == ()

        again = await cluster.services.apply(spec("web", replicas=2))
        assert again == web
        assert len((await converged(again)).tasks) == 2
        version = again.value.version
        assert (await cluster.services.apply(spec("web", replicas=2))).value.version == version
        assert (await cluster.services.apply("db", image="sleeper")).name == "db"

        await web.remove()
        with pytest.raises(NotFound, match="service web not found"):
            await cluster.services.get("web")
        assert await cluster.check() == []


async def test_an_update_waits_for_its_monitor_period_if_asked() -> None:
    """By default the wait ends during the monitor period.

    With ``monitored``, it ends afterwards.
    """
    async with one_node() as cluster:
        watched = await cluster.services.create("watched", image="sleeper", update_monitor=3600)
        web = await cluster.services.create("web", image="sleeper", update_monitor=0.3)
        for service in (watched, web):
            await converged(service)
            await service.update(force=True)
            await converged(service)
        assert watched.value.update_status.state is UpdateState.UPDATING
        with pytest.raises(DeadlineExceeded):
            await watched.wait_converged(timeout=0.1, monitored=True)
        outcome = await web.wait_converged(timeout=WAIT_S, monitored=True)
        assert isinstance(outcome, Converged)
        assert web.value.update_status.state is UpdateState.COMPLETED


async def test_an_update_that_fails_is_paused_or_rolled_back() -> None:
    """In both cases the outcome is ``Failed``, with the reason."""
    async with one_node() as cluster:
        web = await cluster.services.create(
            "web", image="sleeper", update_monitor=0.2, restart_delay=0.05, rollback_monitor=0.1
        )
        await converged(web)
        await web.update(image="failer")
        outcome = await web.wait_converged(timeout=WAIT_S, monitored=True, check=False)
        assert isinstance(outcome, Failed)
        assert "update paused" in outcome.reason
        await web.update(image="sleeper", update_failure_action="rollback")
        await converged(web)
        await web.update(image="failer")
        outcome = await web.wait_converged(timeout=WAIT_S, monitored=True, check=False)
        assert isinstance(outcome, Failed)
        assert "the update was undone: rollback" in outcome.reason
        assert web.value.spec.task.container.image == "sleeper"


async def test_blocked_service_reports_why_and_runs_once_a_node_fits() -> None:
    """The outcome has Swarm's message and the rejections. Adding a label unblocks the service."""
    async with one_node() as cluster:
        db = await cluster.services.create(
            "db", image="sleeper", constraints=["node.labels.disk==ssd"]
        )
        outcome = await db.wait_converged(timeout=WAIT_S, check=False)
        assert isinstance(outcome, Blocked)
        sentence = "no suitable node (scheduling constraints not satisfied on 1 node)"
        assert outcome.reason == sentence
        [explanation] = outcome.explanations
        [rejected] = explanation.rejections["constraints"]
        assert rejected.node == "node-1"
        assert "node.labels.disk" in rejected.missing

        [task] = await db.tasks()
        assert (await task.explain()).reason == sentence
        assert [one.reason for one in await db.explain()] == [sentence]
        progress = await db.progress()
        assert (progress.wanted, progress.done, progress.waiting) == (1, 0, (sentence,))

        await cluster.node.label(disk="ssd")
        await converged(db)
        placed = await cluster.explain("db")
        assert placed[0].node == "node-1"
        assert placed[0].ranking[0].chosen


async def test_task_without_an_address_names_the_exhausted_subnet() -> None:
    async with one_node() as cluster:
        await cluster.networks.create("few", subnet="10.9.0.0/24", ip_range="10.9.0.8/30")
        web = await cluster.services.create("web", image="sleeper", replicas=8, networks=["few"])

        async def some_run() -> bool:
            return bool(await web.running())

        await until(some_run)
        first, *_, last = await web.explain()
        assert first.reason == (await (await web.tasks())[-1].explain()).reason
        assert "all addresses of the ip-range 10.9.0.8/30 are in use" in first.reason
        assert last.node == "node-1"
        other = await cluster.services.create("other", image="sleeper", networks=["few"])
        assert "10.9.0.8/30" in (await other.explain())[0].reason


async def test_waiting_for_a_crash_looping_service_times_out() -> None:
    """The task restarts forever, so the wait times out with an error that says what is missing."""
    async with one_node() as cluster:
        bad = await cluster.services.create("bad", image="nowhere", restart_delay=0.05)
        with pytest.raises(DeadlineExceeded, match=r"not converge within 0\.3 s: 0 of 1 tasks"):
            await bad.wait_converged(timeout=0.3)


async def test_jobs_converge_when_they_are_done() -> None:
    async with one_node() as cluster:
        job = await cluster.services.create(
            "job", image="finisher", mode="replicated-job", replicas=3, max_concurrent=2
        )
        outcome = await converged(job)
        assert [task.state for task in outcome.tasks] == [TaskState.COMPLETE] * 3
        everywhere = await cluster.services.create("each", image="finisher", mode="global-job")
        assert len((await converged(everywhere)).tasks) == 1
        lost = await cluster.services.create(
            "lost", image="failer", mode="replicated-job", restart_condition="none"
        )
        assert isinstance(await lost.wait_converged(timeout=WAIT_S, check=False), Failed)


async def test_logs_are_read_to_the_end_or_followed() -> None:
    """The lines of a service's tasks, and of a task until it ends."""
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper", replicas=2)
        tasks = (await converged(web)).tasks
        lines = [line async for line in web.logs()]
        assert sorted(line.text for line in lines) == sorted(f"hello from {t.name}" for t in tasks)
        assert {line.node_id for line in lines} == {cluster.node_id}

        job = await cluster.services.create("job", image="finisher", mode="replicated-job")
        await converged(job)
        [task] = await job.tasks()
        assert [line.text async for line in task.logs(follow=True)] == ["done"]

        async for line in web.logs(follow=True):
            if line.task_id not in {task.id for task in tasks}:
                break  # the log of a task that was made while we read
            await web.scale(3)


# -- secrets, configs, networks


async def test_secrets_and_configs_become_files() -> None:
    """Tasks can read the payloads, and the store holds secrets only in encrypted form."""
    async with one_node() as cluster:
        secret = await cluster.secrets.create("password", "hunter2", labels={"a": "b"})
        config = await cluster.configs.create("motd", b"welcome")
        assert await config.data() == b"welcome"
        web = await cluster.services.create(
            "web", image="reader", secrets=["password"], configs=[config]
        )
        await converged(web)
        assert [line.text async for line in web.logs()] == [
            "/motd=welcome",
            "/run/secrets/password=hunter2",
        ]
        await secret.update(labels={"c": "d"})
        assert secret.value.spec.labels == {"c": "d"}
        stored = (await cluster.secrets.get("password")).value
        assert stored.payload is not None
        assert b"hunter2" not in stored.payload.ciphertext
        assert not hasattr(secret, "data")


async def test_subnets_are_allocated_from_the_address_pools() -> None:
    """The subnets match those in Docker's guide, and an explicit subnet is used unchanged."""
    pools = ("10.20.0.0/16", "10.30.0.0/16")
    async with one_node(default_addr_pools=pools, subnet_size=26) as cluster:
        one = await cluster.networks.create("net1")
        two = await cluster.networks.create("net2", attachable=True)
        assert (one.subnets, two.subnets) == (("10.20.0.0/26",), ("10.20.0.64/26",))
        assert two.value.spec.attachable
        ingress = await cluster.networks.get("ingress")
        assert ingress.subnets == ("10.30.255.192/26",)
        own = await cluster.networks.create("own", subnet="192.168.7.0/24", gateway="192.168.7.254")
        assert own.value.ipam[0].gateway == "192.168.7.254"
        swarm = await cluster.swarm()
        assert swarm.default_addr_pools == pools
        web = await cluster.services.create("web", image="sleeper", networks=["net1"])
        [task] = (await converged(web)).tasks
        assert task.networks[0].addresses[0].startswith("10.20.0.")


# -- the swarm as a whole


async def test_events_resume_and_hide_secrets() -> None:
    """Events start at the first change, resume after a given one, and contain no keys."""
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper")
        await converged(web)
        await cluster.secrets.create("s", "hunter2")
        seen = []
        async for event in cluster.events(after=0):
            seen.append(event)
            if event.kind == "secret":
                break
        kinds = [event.kind for event in seen]
        assert {"swarm", "node", "network", "service", "task", "secret"} == set(kinds)
        task_states = [str(e.new.state) for e in seen if e.kind == "task"]
        assert task_states[0] == "assigned"
        assert task_states[-1] == "running"
        found = next(event for event in seen if event.kind == "swarm")
        assert found.new.root_ca.key == b""
        assert found.new.sealing_keys == ()
        assert found.new.root_ca.worker_token == ""
        assert seen[-1].new.payload is None
        service = next(event for event in seen if event.kind == "service")
        assert (service.action, service.name, service.is_last) == ("create", "web", False)

        last = next(event for event in seen if event.is_last)
        rest = [event for event in seen if event.version > last.version]
        again = []
        async for event in cluster.events(after=last.version):
            again.append(event)
            if len(again) == len(rest):
                break
        assert [str(event) for event in again] == [str(event) for event in rest]

        stream = cluster.events(kinds=["service"])
        await web.remove()
        async for event in stream:
            assert event.action == "remove"
            break
        else:
            pytest.fail("no event")


async def test_status_check_and_swarm_settings_reflect_the_swarm() -> None:
    async with one_node(labels={"zone": "a"}) as cluster:
        await cluster.services.create("web", image="sleeper", replicas=2)
        status = await cluster.status()
        assert status.is_leader
        assert (status.role, status.leader_id) == (Role.MANAGER, cluster.node_id)
        assert status.nodes == {"ready": 1}
        assert status.services == 1
        assert sum(status.tasks.values()) == 2
        assert [manager.reachability for manager in status.managers] == ["reachable"]
        assert cluster.node.description.engine_labels["zone"] == "a"
        assert cluster.node.name == "node-1"

        swarm = await cluster.update(task_history_retention_limit=2, snapshot_interval=100)
        assert swarm.spec.task_history_retention_limit == 2
        assert swarm.spec.raft.snapshot_interval == 100
        assert swarm.spec.heartbeat_period == 5.0
        assert swarm.root_ca.key == b""
        assert (await cluster.join_token("manager")).startswith("SWMTKN-1-")
        assert await cluster.join_token(Role.MANAGER) == await cluster.join_token("manager")


@pytest.mark.parametrize("change", [AddService, ChangeService])
async def test_what_if_finds_objects_by_name(change: Any) -> None:
    async with one_node() as cluster:
        await cluster.secrets.create("token", b"1")
        await cluster.configs.create("settings", b"2")
        await cluster.networks.create("back")
        if change is ChangeService:
            await converged(await cluster.services.create("web", image="sleeper"))
        named = {"env_secrets": {"TOKEN": "token"}, "configs": ["settings"], "networks": ["back"]}
        plan = await cluster.plan(change(service_spec("web", image="sleeper", **named)))
        assert plan.placement.counts("web") == {"node-1": 1}
        with pytest.raises(NotFound, match="tokn"):
            await cluster.plan(change(service_spec("web", image="sleeper", secrets=["tokn"])))


async def test_what_if_changes_nothing() -> None:
    """Each kind of change is planned without being committed."""
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper", replicas=2)
        await converged(web)
        version = (await cluster.status()).version

        drained = await cluster.plan(Drain("node-1"))
        assert len(drained.stopped) == 2
        assert len(drained.unmet) == 2
        assert drained.unmet[0].reason == "no suitable node (1 node not available for new tasks)"
        assert drained.unmet[0].rejections["ready"][0].node == "node-1"
        lost = await cluster.plan(Lose("node-1"))
        assert len(lost.unmet) == 2

        added = await cluster.plan(AddService(spec("db", replicas=3)))
        assert added.placement.counts("db") == {"node-1": 3}
        assert not added.unmet
        scaled = await cluster.plan(Scale("web", 5))
        assert scaled.placement.counts("web") == {"node-1": 5}
        assert len(scaled.placement.assignments) == 3
        both = await cluster.plan([Scale("web", 0), AddService(spec("db"))])
        assert (len(both.stopped), len(both.placement.assignments)) == (2, 1)
        removed = await cluster.plan(Remove("web"))
        assert len(removed.stopped) == 2
        changed = await cluster.plan(ChangeService(spec("web", "reader", replicas=2)))
        assert any(change.kind == "service" for change in changed.changes)
        assert "would stop" in str(drained)

        assert (await cluster.status()).version == version
        assert [service.name for service in await cluster.services.list()] == ["web"]
        assert cluster.node.availability is Availability.ACTIVE


async def test_events_begin_and_resume_without_a_leader() -> None:
    async with LocalSwarm(managers=2, workers=0, virtual_time=True) as swarm:
        cluster = swarm["node-1"]
        await cluster.configs.create("before", b"x")
        await swarm.crash("node-2")
        await swarm.advance(5)
        async with (
            cluster.events(after=0, kinds=["config"]) as events,
            cluster.events(kinds=["config"]) as from_now,
        ):
            assert (await anext(events)).name == "before"
            await swarm.restart("node-2")
            await cluster.configs.create("after", b"x")
            assert (await anext(events)).name == (await anext(from_now)).name == "after"


async def test_reading_compacted_history_raises_compacted() -> None:
    async with one_node() as cluster:
        cluster._store_backend.node.store._history.changes_max = 10
        for number in range(12):
            await cluster.configs.create(f"c{number}", b"x")
        with pytest.raises(Compacted):
            async for _ in cluster.events(after=1):
                pytest.fail("it is gone")


# -- starting again, leaving, stopping


@pytest.mark.parametrize("kind", ["directory", "memory"])
async def test_a_node_starts_again_from_its_state(kind: str, tmp_path: Path) -> None:
    """Committed state survives, tasks run again, and a second ``init`` is rejected."""
    state: Any = MemoryDirectory() if kind == "memory" else tmp_path / "node"
    async with one_node(state_dir=state) as cluster:
        node_id = cluster.node_id
        web = await cluster.services.create("web", image="sleeper", restart_delay=0.05)
        await cluster.secrets.create("password", "hunter2")
        await converged(web)
    with pytest.raises(FailedPrecondition, match="already part of a swarm"):
        async with one_node(state_dir=state):
            pytest.fail("it was founded twice")
    async with Cluster.open(state, executor=executor(), name="node-1") as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        assert cluster.node_id == node_id
        assert [secret.name for secret in await cluster.secrets.list()] == ["password"]
        await converged(await cluster.services.get("web"))
    if kind == "directory":
        for path in tmp_path.rglob("*"):
            assert not path.is_file() or b"hunter2" not in path.read_bytes()


async def test_open_or_init_creates_a_swarm_once_and_then_reopens_it(tmp_path: Path) -> None:
    ids = []
    for _ in range(2):
        async with Cluster.open_or_init(tmp_path, executor=executor()) as cluster:
            await cluster.wait_ready(timeout=WAIT_S)
            ids.append((cluster.node_id, (await cluster.swarm()).id))
    assert ids[0] == ids[1]
    with pytest.raises(FailedPrecondition, match="holds no node"):
        async with Cluster.open(tmp_path / "empty", executor=executor()):
            pytest.fail("there is nothing")


async def test_the_last_manager_leaves_by_force(tmp_path: Path) -> None:
    """Leaving empties the state directory, so a new swarm can be created in it."""
    async with one_node(state_dir=tmp_path) as cluster:
        swarm_id = (await cluster.swarm()).id
        with pytest.raises(FailedPrecondition, match="Removing the last manager erases"):
            await cluster.leave()
        await cluster.leave(force=True)
        assert await cluster.wait_stopped() == "left"
        with pytest.raises(Unavailable):
            await cluster.services.list()
    async with one_node(state_dir=tmp_path) as cluster:
        assert (await cluster.swarm()).id != swarm_id


async def test_node_runs_in_its_own_thread() -> None:
    """Calls, errors, streams and cancellation all work across the two event loops."""
    async with one_node(own_thread=True, executor=CallableExecutor()) as cluster:
        assert "pyswarm node" in [thread.name for thread in threading.enumerate()]
        web = await cluster.services.create("web", image="nowhere", replicas=2)
        with pytest.raises(NotFound):
            await cluster.services.get("nope")
        with trio.move_on_after(0.1) as scope:
            await web.wait_converged()
        assert scope.cancelled_caught
        async for event in cluster.events(after=0):
            if event.kind == "task":
                break
        assert (await cluster.status()).is_leader
        await cluster.node.drain()
        assert (await cluster.nodes.get("self")).availability is Availability.DRAIN


async def test_error_in_the_block_propagates_unwrapped() -> None:
    """The error is not wrapped in an ``ExceptionGroup``, and the node has stopped."""
    for own_thread in (False, True):
        network = MemoryNetwork()
        with pytest.raises(ZeroDivisionError):
            async with one_node(network=network, own_thread=own_thread):
                raise ZeroDivisionError
        assert network.addrs == ()


async def test_cancellation_stops_all_tasks_within_the_grace_period(tmp_path: Path) -> None:
    """Cancelling the scope around a cluster stops its processes with SIGTERM."""
    marks = tmp_path / "marks"
    program = (
        "import pathlib, signal, sys, time\n"
        f"path = pathlib.Path({str(marks)!r})\n"
        "def end(*_):\n    path.write_text('ended well'); sys.exit(0)\n"
        "signal.signal(signal.SIGTERM, end)\n"
        "path.write_text('up')\n"
        # A signal that arrives just before a sleep begins is handled only after that sleep.
        "while True: time.sleep(0.1)\n"
    )
    with trio.CancelScope() as scope:
        async with Cluster.init(executor=ProcessExecutor(tmp_path / "tasks")) as cluster:
            web = await cluster.services.create("web", command=[sys.executable, "-c", program])
            [task] = (await converged(web)).tasks
            await until(lambda: marks.exists() and marks.read_text() == "up")
            scope.cancel()
            await trio.sleep_forever()
    assert scope.cancelled_caught
    assert marks.read_text() == "ended well"
    assert not Path(f"/proc/{task.pid}").exists()


@pytest.mark.long
async def test_blocked_event_loop_logs_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    """The warning is logged when the loop is blocked for more than half an election timeout."""
    import time

    async with one_node() as cluster:
        await trio.testing.wait_all_tasks_blocked()  # the node measures delays while it sleeps
        # An idle node may sleep for a second, and notices only the delay beyond that.
        time.sleep(2.0)  # noqa: ASYNC251 (this is what nobody should do)
        await until(lambda: any("loop.late" in str(record.__dict__) for record in caplog.records))
        assert cluster.node.state is NodeState.READY
