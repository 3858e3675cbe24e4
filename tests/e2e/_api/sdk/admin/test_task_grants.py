"""The identity of a task with grants, in virtual time."""

from dataclasses import dataclass

import pytest
import trio
import trio.testing

from pyswarm import Cluster, Grants, InvalidArgument, PermissionDenied, blocking, service_spec
from pyswarm._api.control.frames import Frames
from pyswarm._core.docker_api.convert.services import show_service_spec
from pyswarm.compose import load_stack
from pyswarm.model.keywords.change import changed
from pyswarm.model.settings.grants import parse_grants
from pyswarm.testing import LocalSwarm


@dataclass
class Progress:
    loaded: float = 0


OWN = Grants(write={Progress: "ada"})
ON_WORKER = ["node.role==worker"]


async def count(task):
    async with Cluster.connect() as cluster:
        progress = await cluster.objects(Progress).apply("ada", Progress())
        while True:
            await progress.update(Progress(progress.spec.loaded + 1))
            await trio.sleep(1)


async def wait_for(swarm, loaded):
    async with swarm.managers[0].objects(Progress).watch(name="ada") as changes:
        with trio.fail_after(120):
            while (change := await anext(changes)).spec.loaded < loaded:
                pass
            return change


async def test_a_task_on_a_worker_follows_the_managers_when_all_of_them_move():
    async with LocalSwarm(1, 1, images={"count": count}, virtual_time=True) as swarm:
        first = swarm.managers[0]
        service = await first.services.create(
            "ada", image="count", grants=OWN, constraints=ON_WORKER
        )
        writer = (await wait_for(swarm, 2)).updated_by
        (task,) = await service.tasks()
        assert (writer.via, writer.user) == ("task", task.name)
        await swarm.join("new", "manager")
        await first.node.demote()
        await swarm.advance("10s")
        await swarm.crash("node-1")
        change = await wait_for(swarm, 30)
        assert (change.updated_by.user, change.updated_by.node_name) == (task.name, "new")


@pytest.mark.parametrize("demoted", ["leader", pytest.param("follower", marks=pytest.mark.long)])
async def test_the_waiting_calls_of_tasks_outlast_the_demotion_of_their_manager(demoted):
    finished = []

    async def wait(task):
        async with Cluster.connect() as cluster, trio.open_nursery() as nursery:
            progress = await cluster.objects(Progress).get("ada")
            nursery.start_soon(progress.wait_for, lambda current: current.spec.loaded)
            async with cluster.lock("migrate"):
                assert cluster.is_manager
        finished.append(task.id)
        await trio.sleep_forever()

    async with LocalSwarm(2, 0, images={"wait": wait}, virtual_time=True) as swarm:
        await swarm.leader()
        other, target = sorted(
            swarm.managers, key=lambda one: one.is_leader == (demoted == "leader")
        )
        progress = await other.objects(Progress).create("ada", Progress())
        async with other.lock("migrate"):
            service = await other.services.create(
                "app", image="wait", mode="global", grants="read=Progress, lock=migrate"
            )
            await swarm.advance("1s")
            await target.node.demote()
            await swarm.advance("2s")
        await progress.update(Progress(1))
        await swarm.advance("1s")
        assert len(finished) == len(await service.tasks()) == 2


@pytest.mark.long
async def test_a_removed_service_stops_writing_although_its_node_cannot_reach_the_leader():
    errors = []

    async def write(task):
        try:
            await count(task)
        except PermissionDenied as error:
            errors.append(error.message)
            await trio.sleep_forever()

    async with LocalSwarm(3, 1, images={"write": write}, virtual_time=True) as swarm:
        leader = await swarm.leader()
        service = await leader.services.create(
            "ada", image="write", grants=OWN, constraints=ON_WORKER
        )
        await wait_for(swarm, 2)
        swarm.network.cut(leader, swarm.workers[0])
        await service.remove()
        await swarm.advance("30s")
        assert len(errors) == 1 and "no longer runs" in errors[0]


async def test_a_task_uses_its_grants_while_it_is_being_stopped():
    async def save(task):
        async with Cluster.connect() as cluster:
            try:
                await trio.sleep_forever()
            finally:
                with trio.CancelScope(shield=True):
                    await trio.sleep(3)
                    await cluster.objects(Progress).apply("ada", Progress(1))

    async with LocalSwarm(1, 0, images={"save": save}, virtual_time=True) as swarm:
        service = await swarm.managers[0].services.create("ada", image="save", grants=OWN)
        await swarm.advance("1s")
        await service.remove()
        await wait_for(swarm, 1)


@pytest.mark.long
@pytest.mark.parametrize("seed", [8730001])
async def test_a_task_counts_exactly_once_through_crashes_and_partitions(seed):
    async with LocalSwarm(3, 1, images={"count": count}, virtual_time=True, seed=seed) as swarm:
        await swarm.managers[0].services.create(
            "ada", image="count", grants=OWN, constraints=ON_WORKER
        )
        change = await wait_for(swarm, 2)
        task = change.updated_by.user
        await swarm.restart(await swarm.crash(change.updated_by.node_name))
        change = await wait_for(swarm, change.spec.loaded + 5)
        swarm.network.isolate(change.updated_by.node_name)
        await swarm.advance("20s")
        swarm.network.heal()
        later = await wait_for(swarm, change.spec.loaded + 25)
        assert later.generation == later.spec.loaded + 1 and later.updated_by.user == task


@pytest.mark.long
async def test_an_idle_watch_of_a_task_leaves_only_a_manager_that_is_silent():
    seen = []

    async def watch(task):
        async with Cluster.connect() as cluster, cluster.objects(Progress).watch() as changes:
            seen.append(cluster.node_id)
            async for _ in changes:
                seen.append(cluster.node_id)

    async with LocalSwarm(3, 1, images={"watch": watch}, virtual_time=True) as swarm:
        await swarm.managers[0].services.create(
            "w", image="watch", grants=OWN, constraints=ON_WORKER
        )
        await swarm.advance("30s")
        await swarm.managers[0].objects(Progress).create("ada", Progress())
        await swarm.advance("1s")
        await swarm.crash(next(node for node in swarm.managers if node.node_id == seen[0]))
        await (await swarm.leader()).objects(Progress).apply("ada", Progress(1))
        await swarm.advance("10s")
        assert seen[0] == seen[1] != seen[2]


@pytest.mark.long
async def test_a_flood_of_lists_is_slowed_down():
    answered = []

    async def flood(task):
        async def read():
            answered.append(len(await cluster.objects(Progress).list()))

        async with Cluster.connect() as cluster, trio.open_nursery() as nursery:
            for _ in range(500):
                nursery.start_soon(read)

    async with LocalSwarm(1, 0, images={"flood": flood}, virtual_time=True) as swarm:
        async with swarm.managers[0].transaction() as tx:
            for number in range(1000):
                tx.objects(Progress).create(str(number), Progress())
        await swarm.managers[0].services.create("flood", image="flood", grants="read=Progress")
        await swarm.advance("2s")
        assert 0 < len(answered) < 100


async def test_a_credential_ends_with_its_task_and_a_task_without_grants_has_none():
    connections = []

    async def stay_connected(task_status):
        async with Cluster.connect() as cluster:
            task_status.started(cluster)
            await trio.sleep_forever()

    async def leak(task):
        connections.append(await nursery.start(stay_connected))
        await connections[0].objects(Progress).apply("ada", Progress())

    async with (
        LocalSwarm(1, 0, images={"leak": leak}, virtual_time=True) as swarm,
        trio.open_nursery() as nursery,
    ):
        cluster = swarm.managers[0]
        result = await cluster.run(["x"], image="leak")
        assert "this task's service has no grants" in result.stderr
        assert (await cluster.run(["x"], image="leak", grants=OWN)).exit_code == 0
        with pytest.raises(PermissionDenied, match="no longer runs"):
            await connections[0].objects(Progress).apply("ada", Progress(1))
        nursery.cancel_scope.cancel()


async def test_one_grant_is_enough_for_partitions_singletons_and_a_stale_cache():
    held, caches = {}, []

    async def work(*arguments):
        await trio.sleep_forever()

    async def share(task):
        async with (
            Cluster.connect() as cluster,
            cluster.partitions("orders", 4, work) as held[task.slot],
            cluster.singleton("orders/beat", work),
            cluster.objects(Progress).cache(stale=True) as cache,
        ):
            await quorum_lost.wait()
            caches.append(dict(cache))
            await trio.sleep_forever()

    quorum_lost = trio.Event()
    async with LocalSwarm(2, 1, images={"share": share}, virtual_time=True) as swarm:
        cluster, grants = swarm.managers[0], "read=Progress:ada, lock=orders*"
        for name in ("ada", "grace"):
            await cluster.objects(Progress).create(name, Progress())
        await cluster.services.create(
            "s", image="share", replicas=2, grants=grants, constraints=ON_WORKER
        )
        await swarm.advance("10s")
        assert [len(partitions.held) for partitions in held.values()] == [2, 2]
        assert len(await cluster.locks.list("orders/beat")) == 2
        await swarm.crash("node-2")
        await swarm.advance("3s")
        quorum_lost.set()
        await swarm.advance("1s")
        assert caches == [{"ada": Progress()}] * 2


def report(task):
    with blocking.Cluster.connect() as cluster:
        cluster.objects(Progress).apply("ada", Progress(0.5))
        task.wait_stop(None)


async def test_a_blocking_function_connects_and_new_grants_replace_its_task():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        function = f"{__name__}:report"
        service = await swarm.managers[0].services.apply("ada", function=function, grants=OWN)
        first = await wait_for(swarm, 0.5)
        await first.remove()
        await service.update(grants=Grants(write=[Progress]))
        assert (await wait_for(swarm, 0.5)).updated_by.user != first.updated_by.user


def test_a_label_stands_for_grants_in_stack_files_and_for_docker():
    grants = Grants(read={Progress: ["a,b%2C", "c:*"]}, locks=["a=b"], monitor=True)
    assert parse_grants(str(grants)) == grants and grants.read == (
        "Progress:a,b%2C",
        "Progress:c:*",
    )
    text = b"services: {ada: {image: x, deploy: {labels: {pyswarm.grants: 'write=Progress:ada'}}}}"
    (spec,) = load_stack("s", ["stack.yml"], env={}, read=lambda path: text).services.values()
    assert spec.task.grants == OWN and "pyswarm.grants" not in spec.labels
    assert show_service_spec(spec)["Labels"]["pyswarm.grants"] == "write=Progress:ada"
    assert changed(spec, {"label_rm": ["pyswarm.grants"]}).task.grants is None
    with pytest.raises(InvalidArgument, match="contradict"):
        service_spec("s", grants=OWN, labels={"pyswarm.grants": "monitor"})


@pytest.mark.parametrize(
    "text",
    ["read=pyswarm.credential", "read=*", "write=Report:", "write=Report:a*b", "lock=", "admin"],
)
def test_an_invalid_grant_is_refused(text):
    with pytest.raises(InvalidArgument):
        parse_grants(text)


async def test_a_frame_that_is_still_being_sent_counts_as_unanswered():
    ours, theirs = trio.testing.lockstep_stream_pair()
    frames = Frames(ours, bytes_max=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(frames.write, ["never read"])
        nursery.start_soon(Frames(theirs, bytes_max=100).write, ["last answer"])
        await trio.testing.wait_all_tasks_blocked()
        assert await frames.read() == ["last answer"]
        assert frames.unanswered_at == frames.received_at
        nursery.cancel_scope.cancel()
