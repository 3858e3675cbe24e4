"""A limited client that skips the SDK's checks harms neither the node nor other callers."""

import pytest
import trio

from pyswarm import AlreadyExists, Cluster, Grants, Internal, InvalidArgument, ResourceExhausted
from pyswarm._api.control import guard
from pyswarm._api.control.frames import Op
from pyswarm._core.node.coordination import access
from pyswarm._runtime.relay import FromTask
from pyswarm.model.requests import RequestScope
from pyswarm.model.rules.limits import Limit
from pyswarm.testing import LocalSwarm
from support.credentials import (
    REPORTS,
    Flag,
    Report,
    enter,
    limited_to,
    manager,
    manager_and_task,
    refusal,
    send,
)


async def test_a_malformed_request_for_logs_does_not_stop_the_node(monkeypatch):
    async with manager() as cluster, limited_to(cluster, Grants(monitor=True)) as monitor:
        await (await cluster.services.create("web", image="sleeper")).wait_converged()
        service = await monitor.services.get("web")
        assert "hello" in (await anext(service.logs(follow=b"yes", tail="9" * 30))).text
        with pytest.raises(InvalidArgument, match="since"):
            await anext(service.logs(since="inf"))
        monkeypatch.setattr(cluster._backend.executor, "logs", lambda *_, **__: None)
        with pytest.raises(Internal):
            await anext((await service.tasks())[0].logs())
        service.value = "not a service"
        with pytest.raises(Internal):
            await anext(service.logs())
        assert (await cluster.status()).services == 1


async def test_nothing_is_stored_that_is_oversized_or_breaks_other_readers():
    deep = b"[" * 5000 + b"]" * 5000
    async with manager() as cluster, limited_to(cluster, REPORTS) as limited:
        id = (await limited.objects(Report).create("eu-1", Report())).id
        records = cluster._store_backend.store.count("request")
        changes = [
            ("create", "Report", "eu-" + "x" * 1000, b"{}", {}),
            ("remove", "x" * 1000, False, 0),
            *[("create", "Report", "eu-2", bad, {}) for bad in (b"\xff", b"9" * 5000, deep)],
            ("update", id, 0, b"[" * 200 + b"]" * 200, {}),
        ]
        for action, *fields in changes:
            with pytest.raises(InvalidArgument):
                await send(limited, Op.CALL, "objects", f"_{action}", *fields)
            with pytest.raises(InvalidArgument):
                await send(
                    limited, Op.CALL, "transactions", "_commit", [(action, "object", *fields)]
                )
        assert cluster._store_backend.store.count("request") == records

        await cluster.objects(Report)._requests._create(
            "Report", "deep", deep, {}, case_sensitive=None
        )
        async with cluster.objects(Report).cache() as cache:
            assert [*cache.undecodable] == ["deep"]


async def test_a_refused_apply_names_the_grant_to_write_and_is_not_repeated():
    async with manager() as cluster, limited_to(cluster, Grants(write=["REPORT"])) as limited:
        assert "'write=Flag:dark'" in await refusal(limited.objects(Flag).apply("dark", Flag()))
        await limited.objects(Report, kind="REPORT").create("one", Report())
        with pytest.raises(AlreadyExists, match="differ only in case"):
            await cluster.objects(Report).apply("two", Report())
        assert cluster._store_backend.store.count("request") < 20


async def test_leases_and_streams_leave_room_for_callers_with_full_rights(monkeypatch):
    monkeypatch.setattr(guard, "ALL_STREAMS", Limit("streams of all", 1))
    monkeypatch.setattr(access, "DECLINED", Limit("declined partitions", 2))
    async with (
        manager() as cluster,
        limited_to(cluster, REPORTS) as limited,
        limited_to(cluster, REPORTS, "other") as other,
    ):
        with pytest.raises(ResourceExhausted, match="300 seconds"):
            await enter(limited.lock("reports/x", ttl="24h"))
        await limited.locks._acquire("0" * 24, "reports/x", 60.0, 1, False, 2, 0, 4)
        with pytest.raises(ResourceExhausted, match="declined"):
            await limited.locks._release_partitions("0" * 24, (), (0, 1, 2), "")
        async with limited.objects(Flag).watch(), cluster.objects(Flag).watch():
            with pytest.raises(ResourceExhausted, match="streams of all"):
                await enter(other.objects(Flag).watch())


async def test_a_task_pays_for_partitions_and_cannot_repeat_a_read():
    connected = trio.Event()
    clusters = []

    async def connect(task):
        async with Cluster.connect() as cluster:
            clusters.append(cluster)
            connected.set()
            await trio.sleep_forever()

    async with LocalSwarm(1, 0, images={"connect": connect}, virtual_time=True) as swarm:
        await swarm.managers[0].services.create("s", image="connect", grants=REPORTS)
        await connected.wait()
        (limited,), began = clusters, trio.current_time()
        await limited.locks._acquire("0" * 24, "reports/x", 60.0, 1, False, 2, 0, 4096)
        for partition in range(40):
            await limited.locks._release_partitions("0" * 24, (), (partition,), "")
        assert trio.current_time() - began > 1

        connection = limited._backend.connection
        connection._repeated_writes = lambda: [[(connection._next_number, 1.0)]]
        connection._outgoing.send_nowait(b"\0\0\0\0")  # the server hangs up, and it connects again
        with pytest.raises(InvalidArgument, match="only a write"):
            await limited.objects(Flag).list()


async def test_a_manager_drops_a_stream_on_which_a_node_names_no_task():
    async with LocalSwarm(1, 1, virtual_time=True) as swarm:
        first, worker = swarm.managers[0], swarm.workers[0]
        streams = first._backend.node.bridge._credentials._relay._streams
        worker._backend.node.send(first.addr, FromTask(1, 1), first.node_id)
        await swarm.advance("1s")
        assert len(streams) == 1
        await swarm.advance("30s")
        assert not streams


async def ignore(obj, cluster):
    pass


@pytest.mark.long
async def test_a_hold_blocks_neither_a_finalizer_nor_a_rotation():
    done = []

    async def reconcile(report, cluster):
        if report.name == "eu-kept":
            await cluster.secrets.rotate("shared", b"new")
            done.append("rotated")

    async def finalize(report, cluster):
        await cluster.configs.create(f"backup-{report.name}", b"data")
        done.append(report.name)

    async with manager_and_task() as (swarm, cluster, limited):
        await cluster.secrets.create("shared", b"old")
        reports = limited.objects(Report)
        async with cluster.controller(Report, reconcile, finalize=finalize):
            async with reports.hold("eu-kept", Report()):  # it keeps the lease of both alive
                await enter(reports.hold("eu-ended", Report()))
                await swarm.advance("2s")
                assert set(done) == {"rotated", "eu-ended"}
            await swarm.advance("2s")
        assert await reports.list() == [] and len(await cluster.configs.list()) == 2
        assert len(await cluster.secrets.list()) == 1


@pytest.mark.long
async def test_the_check_of_a_removal_ends_in_a_cycle_of_owners():
    async with manager_and_task() as (swarm, cluster, limited):

        async def create(spec, name, owner):
            owning = Cluster(cluster._backend.scoped(RequestScope(owner=owner.id)))
            return await owning.objects(type(spec)).create(name, spec)

        async with cluster.controller(Flag, ignore, finalize=ignore):
            await swarm.advance("1s")
        former = await cluster.objects(Report).create("eu-a", Report())
        child = await create(Report(), "eu-b", former)
        flag = await create(Flag(), "dark", former)
        await former.remove()  # the child stays until the flag has been finalized
        parent = await create(Report(), "eu-a", child)
        await swarm.advance("1s")
        reports = limited.objects(Report)
        owners = {one.id: one.owner for one in await reports.list()}
        assert owners == {child.id: parent.id, parent.id: child.id}

        assert "'write=Flag:dark'" in await refusal((await reports.get("eu-b")).remove())
        await flag.remove(force=True)
        await (await reports.get("eu-b")).remove()
        await swarm.advance("1s")
        assert await reports.list() == []
