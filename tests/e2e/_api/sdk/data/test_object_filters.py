"""Filters and pages of lists, watches and caches, which the manager applies."""

import random
from contextlib import AsyncExitStack

import pytest
import trio

from pyswarm import Grants, InvalidArgument
from pyswarm._api.control.frames import Op
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._core.store import indexes
from pyswarm.model.custom_objects.object_filter import ObjectFilter
from support.calling_styles import caller as caller, done, entered, first
from support.credentials import Report, limited_to, manager, send
from support.held_objects import Mailbox
from support.object_caches import Flag, follower_of, virtual
from support.object_filters import change_some, check_lists, names, some_filter

pytestmark = pytest.mark.long


@pytest.mark.parametrize("ignores_case", ["nothing", "kind", "class"])
@pytest.mark.parametrize("granted", [None, ["B*", "B/*", "a", "a/Z", "é x*"]])
async def test_every_filter_selects_what_a_scan_would(granted, ignores_case, monkeypatch):
    fold = str.lower if ignores_case == "class" else str
    order = str if ignores_case == "nothing" else str.lower
    monkeypatch.setattr(indexes, "BUILD_STEP", 3)
    rng, stored, caches = random.Random(1), {}, []
    async with manager() as cluster, AsyncExitStack() as stack:
        reader = cluster
        if granted:
            reader = await stack.enter_async_context(
                limited_to(cluster, Grants(read={Report: granted}))
            )
        if ignores_case != "nothing":
            await (await cluster.objects(Mailbox, kind="Report").create("a", Mailbox())).remove()
        reports = reader.objects(Mailbox if ignores_case == "class" else Report, kind="Report")
        await cluster.objects(Flag).create("a1", Flag(), labels={"a": "1"})
        for _ in range(8):
            await change_some(cluster, stored, rng)
            visible = {
                name: labels
                for name, labels in stored.items()
                if not granted or name.startswith(("B", "é x")) or name in ("a", "a/Z")
            }
            for _ in range(6):
                await check_lists(reports, visible, rng, fold=fold, order=order)
            keywords, matches = some_filter(rng, fold)
            caches.append((await stack.enter_async_context(reports.cache(**keywords)), matches))
            for cache, matches in caches:
                await cache.sync()
                assert {*cache} == {name for name in visible if matches(name, visible[name])}


def test_prefixes_and_pages_work_for_every_caller(caller):
    async def behaviour(cluster):
        keys = cluster.objects(Flag)
        for name in "db/c", "web/a", "db/b", "db/a", "db", "DB/x":
            await done(keys.create(name, Flag()))
        assert names(await done(keys.list(prefix="db/"))) == ["db/c", "db/b", "db/a"]
        page = await done(keys.list(prefix="db/", limit=2))
        assert names(page) == ["db/a", "db/b"]
        await done(page[-1].remove())
        assert names(await done(keys.list(prefix="db/", limit=2, after="db/b"))) == ["db/c"]
        async with (
            entered(keys.watch(prefix="web/")) as changes,
            entered(keys.cache(prefix="web/")) as cache,
        ):
            for name in "db/d", "web/b":
                await done(keys.create(name, Flag()))
            await done(cache.sync())
            assert names([await first(changes), await first(changes)]) == [*cache]
            assert [*cache] == ["web/a", "web/b"]

    caller.run(behaviour)


async def test_the_manager_sends_only_what_is_selected_or_stops_matching():
    async with virtual() as (_, cluster, flags):
        for name in "db/a", "db/b", "db/c", "web":
            await flags.create(name, Flag(), labels={"on": str(name != "db/c")})
        requests, where = ObjectRequests(cluster._backend), flags._filter("on=True", prefix="db/")

        async def sent():
            batch = await updates.take(100)
            return [one.spec.name for action, one in batch if action in ("put", "remove")]

        async with requests._updates("Flag", False, where=where) as updates:
            assert await sent() == ["Flag/db/a", "Flag/db/b"]
            for name in "web", "db/c", "db/a", "db/a":
                await flags.apply(name, Flag(cluster._store_backend.store.version), labels={})
            assert await sent() == ["Flag/db/a"]
        assert len(await requests._list("Flag", (), False, flags._filter(limit=3))) == 3


async def test_a_filtered_watch_that_resynchronizes_reports_the_net_changes():
    async with virtual(3) as (swarm, _, flags):
        follower = follower_of(swarm)
        for name in "leaves", "goes", "stays":
            await flags.create(name, Flag(), labels={"on": "1"})
        async with follower.objects(Flag).watch(label="on") as changes:
            assert len(await changes.take(9)) == 3
            follower._store_backend.store._history.changes_max = 8
            await flags.apply("leaves", Flag(), labels={})
            await (await flags.get("goes")).remove()
            for number in range(10):
                await flags.apply("comes", Flag(number), labels={"on": "1"} if number > 7 else {})
            await swarm.advance("1s")
            seen = [(one.action, one.name) for one in await changes.take(9)]
        assert seen == [
            *(("remove", "leaves"), ("remove", "goes"), ("create", "comes"), ("update", "comes"))
        ]


async def test_labels_may_change_while_they_are_indexed(monkeypatch):
    monkeypatch.setattr(indexes, "BUILD_STEP", 1)
    async with virtual() as (_, cluster, flags):
        handles = [await flags.create(str(n), Flag(), labels={"on": "1"}) for n in range(6)]
        assert not cluster._store_backend.store.index_labels()
        for handle in handles[0], handles[5]:
            await handle.update(labels={"on": "2"})
        await handles[1].remove()
        assert names(await flags.list(label="on=1", stale=True)) == ["2", "3", "4"]
        assert names(await flags.list(label="on=2")) == ["0", "5"]


async def test_a_prefix_may_end_with_a_greek_sigma():
    async with virtual() as (_, _, flags):
        for name in "ΟΔΟΣ", "ΟΔΟΣ/1", "ΟΔΟΣΑ":
            await flags.create(name, Flag())
        assert len(await flags.list(prefix="ΟΔΟΣ")) == 3


@pytest.mark.parametrize(
    "keywords",
    [{"limit": 0}, {"limit": True}, {"limit": "5"}, {"prefix": None}, {"after": 1}, {"label": [1]}],
)
async def test_a_malformed_filter_is_refused(keywords):
    async with virtual() as (_, _, flags):
        with pytest.raises(InvalidArgument, match=f"{next(iter(keywords))} must be"):
            await flags.list(**keywords)


async def test_a_credential_may_have_a_long_filter_but_no_malformed_one():
    async with manager() as cluster, limited_to(cluster, Grants(read=[Report])) as limited:
        for name in "a", "b":
            await cluster.objects(Report).create(name, Report(), labels={name: "1"})
        with trio.fail_after(30):
            change = await anext(limited.objects(Report).watch(label=["b", "x" * 9000]))
        assert change.name == "b"
        unchecked = ObjectFilter()
        object.__setattr__(unchecked, "all_labels", 5)
        for where in "a", unchecked:
            with pytest.raises(InvalidArgument):
                await send(limited, Op.CALL, "objects", "_list", "Report", (), False, where)
