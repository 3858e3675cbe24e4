"""A call to a shared node whose answer is lost gets the answer of its first execution."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass

import attrs
import pytest
import trio

from pyswarm import CallableExecutor, Cluster
from pyswarm._api.control.frames import Frames, Op
from pyswarm._core.store import Store, records
from pyswarm.errors import OutOfSequence, Unavailable

pytestmark = pytest.mark.long


@dataclass
class Text:
    letters: str


@pytest.fixture
def shared(tmp_path, monkeypatch):
    """Yields two clients of one node, and a function that loses the next answer."""

    def lose_answer(meanwhile=trio.lowlevel.checkpoint):
        write = Frames.write

        async def losing(self, frame):
            if frame[0] not in (Op.DONE, Op.FAIL):
                return await write(self, frame)
            monkeypatch.setattr(Frames, "write", write)
            await meanwhile()
            raise trio.BrokenResourceError

        monkeypatch.setattr(Frames, "write", losing)

    @asynccontextmanager
    async def clients():
        async with (
            Cluster.open_or_init(tmp_path, shared=True, executor=CallableExecutor()) as cluster,
            Cluster.connect(f"unix://{tmp_path}/control.sock") as other,
        ):
            yield cluster, other, lose_answer

    return clients


async def web(cluster):
    return await cluster.services.create("web", image="idle", replicas=0)


async def test_a_repeated_call_does_not_conflict_with_itself(shared):
    async with shared() as (cluster, _, lose_answer):
        service = await web(cluster)
        lose_answer()
        await service.update(attrs.evolve(service.spec, labels={"release": "1"}))
        lose_answer()
        async with cluster.transaction() as tx:
            tx.services.update(service, labels={"release": "2"})
        await service.refresh()
        assert service.previous_spec.labels == {"release": "1"}
        lose_answer()
        async with cluster.transaction() as tx:
            tx.services.remove(service)
        assert await cluster.services.list() == []


async def test_a_repeated_call_neither_sees_nor_overwrites_a_later_change(shared):
    async with shared() as (cluster, other, lose_answer):

        async def scale():
            await (await other.services.get("web")).update(labels={"by": "other"})

        lose_answer(scale)
        service = await cluster.services.apply("web", image="idle", replicas=0)
        assert service.spec.labels == {}
        assert (await other.services.get("web")).spec.labels == {"by": "other"}

        lose_answer((await other.services.get("web")).remove)
        await service.update(labels={"by": "me"})
        assert service.spec.labels == {"by": "me"}


async def test_a_repeated_rotation_creates_one_version(shared):
    async with shared() as (cluster, _, lose_answer):
        await cluster.secrets.create("key", b"1")
        await cluster.services.create("web", image="idle", replicas=0, secrets=["key"])
        lose_answer()
        assert (await cluster.secrets.rotate("key", b"2")).name == "key_v2"
        assert [one.name for one in await cluster.secrets.list()] == ["key_v2"]


async def test_a_repeated_refusal_stays_a_refusal(shared):
    async with shared() as (cluster, other, lose_answer):
        service = await web(cluster)
        await (await other.services.get("web")).update(labels={"by": "other"})
        lose_answer()
        with pytest.raises(OutOfSequence):
            await service.update(service.spec)


async def test_outcome_is_unknown_if_the_first_execution_left_no_record(shared, monkeypatch):
    async with shared() as (cluster, _, lose_answer):
        service = await web(cluster)
        monkeypatch.setattr(Store, "compacted", property(lambda store: store.version))
        lose_answer()
        with pytest.raises(Unavailable) as without_history:
            await service.update(attrs.evolve(service.spec, labels={"release": "1"}))
        monkeypatch.setattr(records, "RETRY_SECONDS_MAX", 0)
        lose_answer()
        with pytest.raises(Unavailable) as without_records:
            await cluster.objects(Text).create("text", Text(""))
    assert without_history.value.outcome == without_records.value.outcome == "unknown"
