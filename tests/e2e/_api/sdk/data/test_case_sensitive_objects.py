"""Names are exact, unless a class declares that they ignore case."""

from dataclasses import dataclass

import pytest
import trio

import pyswarm
from pyswarm import Cluster, FailedPrecondition, Grants, NotFound, PermissionDenied
from support.credentials import Report, manager_and_task
from support.format_versions import found_swarms_in
from support.held_objects import Mailbox, Member, Session, names, one_node

NAMES = ["aB", "Ab", "ab", "ab ", " ab", "a@B", "a\0", "a\n", "É", "é", "a\u200db", "\U0010ffff"]


@dataclass
class Part:
    pass


@dataclass(frozen=True)
class Login:
    user: str = ""


@pytest.mark.parametrize("cls", [Session, Login])
async def test_every_name_is_its_own_object_for_every_reader(cls):
    async with one_node() as (swarm, cluster, _):
        sessions, events = cluster.objects(cls), cluster.events(kinds=["resource"])
        async with (
            sessions.cache() as cache,
            sessions.watch(prefix="A") as by_prefix,
            sessions.watch(name="ab ") as by_name,
        ):
            for name in NAMES:
                await sessions.apply(name, cls())
                await sessions.apply(name, cls(name))
            await cache.sync()
            assert dict(cache) == {name: cls(name) for name in NAMES}
            assert "AB" not in cache and cache.get("AB") is cache.snapshot().get("aB ") is None
            assert {change.name for change in await by_prefix.take(9)} == {"Ab"}
            assert {change.name for change in await by_name.take(9)} == {"ab "}
        assert (await anext(events)).name == f"{cls.__name__}/aB"
        cluster = await swarm.restart(await swarm.crash(cluster))
        sessions = cluster.objects(cls)
        for name in NAMES:
            await (handle := await sessions.get(name)).refresh()
            assert handle.name == handle.spec.user == name
            following = [one.name for one in await sessions.list(after=name)]
            assert following == sorted(other for other in NAMES if other > name)
        assert await sessions.remove_all(prefix="ab") == 2


@pytest.mark.parametrize("classes", [(Session, Mailbox), (Mailbox, Session), (Login, Mailbox)])
async def test_a_class_with_another_rule_than_the_first_object_is_refused(classes):
    async with one_node() as (_, cluster, _):
        first, other = (cluster.objects(cls, kind="Key") for cls in classes)
        async with other.watch() as earlier:
            await first.create("ab", classes[0](), ttl=60)
            with pytest.raises(FailedPrecondition, match="case-sensitive"):
                await anext(earlier)
        for call in (
            lambda: other.get("ab"),
            lambda: other.apply("ab", classes[1]()),
            lambda: other.create("new", classes[1]()),
            lambda: other.renew("ab"),
            lambda: other.remove_all(prefix="a"),
            lambda: other.cache().start(),
            lambda: other.hold("new", classes[1]()).start(),
        ):
            with pytest.raises(FailedPrecondition, match="case-sensitive"):
                await call()
        await first.remove("ab")
        with pytest.raises(FailedPrecondition):
            await other.create("ab", classes[1]())


async def test_controllers_admission_and_holds_tell_names_apart():
    admitted, finalized = [], []

    async def reconcile(session, cluster):
        await cluster.objects(Part).apply(session.id, Part())
        return {"members": await names(members)}

    async def finalize(session, cluster):
        finalized.append(session.name)

    async def selector(member):
        return ["A"]

    admission = [pyswarm.admit(Session, lambda spec, request: admitted.append(request.name))]
    async with (
        one_node(admission=admission) as (swarm, cluster, members),
        cluster.controller(Session, reconcile, finalize=finalize, watches={Member: selector}),
    ):
        sessions = cluster.objects(Session)
        async with sessions.hold("a", Session()) as kept:
            async with sessions.hold("A", Session(), timeout=0):
                await swarm.advance(1)
                await members.create("m", Member())
                await swarm.advance(1)
                assert [one.status["members"] for one in await sessions.list()] == [[], ["m"]]
            await swarm.advance(1)
            assert (admitted, finalized) == (["a", "A"], ["A"])
            assert await names(cluster.objects(Part)) == [kept.id]


@pytest.mark.parametrize(
    ("write", "mine", "other"),
    [({Session: "a*"}, "a1", "A1"), ({Session: "A*"}, "A1", "a1"), (["Session:A1"], "A1", "a1")],
)
async def test_a_grant_covers_only_its_own_spelling(write, mine, other):
    send, receive = trio.open_memory_channel(1)

    async def connect(task):
        async with Cluster.connect() as cluster:
            await send.send(cluster)
            await trio.sleep_forever()

    async with one_node(images={"connect": connect}) as (_, cluster, _):
        grants = Grants(read=["Mailbox:EU-*"], write=write)
        await cluster.services.create("s", image="connect", grants=grants)
        sessions = (limited := await receive.receive()).objects(Session)
        await cluster.objects(Session).create(other, Session(), labels={"k": "v"}, ttl=60)
        for call in (
            lambda: sessions.get(other),
            lambda: sessions.apply(other, Session()),
            lambda: sessions.renew(other),
            lambda: sessions.hold(other, Session()).start(),
        ):
            with pytest.raises(PermissionDenied, match=other):
                await call()
        async with sessions.hold(mine, Session()):
            assert await names(sessions) == [mine]
        async with limited.transaction() as tx:
            tx.objects(Session).create(mine, Session(), labels={"k": "v"}, ttl=60)
        await sessions.renew(mine)
        assert await sessions.remove_all(label="k in (v)") == 1
        assert await names(cluster.objects(Session)) == [other]
        await cluster.objects(Mailbox).create("eu-1", Mailbox())
        with pytest.raises(PermissionDenied):
            await limited.objects(Mailbox).remove_all(prefix="eu")
        assert await names(limited.objects(Mailbox)) == ["eu-1"]


async def test_a_class_that_ignores_case_also_trims_names():
    async with one_node() as (_, cluster, _):
        boxes = cluster.objects(Mailbox)
        await boxes.create(name := " red shoes\u00a0", Mailbox(), ttl=60)
        await boxes.apply("RED shoes", Mailbox(1), ttl=60)
        assert (
            await boxes.list(prefix=" Red ") == [await boxes.get(name)] == [await boxes.renew(name)]
        )
        assert await boxes.remove_all(prefix=" ") == 0
        async with boxes.cache() as cache:
            assert name in cache and cache[name] == cache.get("Red Shoes") == Mailbox(1)
            assert cache.snapshot()[name] == Mailbox(1) and name in cache.keys()  # noqa: SIM118


@pytest.mark.parametrize("format", [12, 13])
async def test_another_spelling_neither_finds_nor_overwrites_in_a_stored_kind(format, monkeypatch):
    found_swarms_in(monkeypatch, format)
    async with one_node() as (_, cluster, _):
        await cluster.objects(Mailbox, kind="Login").create("Ab", Mailbox(), ttl=60)
        logins = cluster.objects(Login)
        stored = await logins.apply("Ab", Login("first"), ttl=60)
        async with logins.cache() as cache, logins.watch(name="Ab") as changes:
            for other in "ab", "Ab ", " Ab":
                for call in logins.get, logins.remove, logins.renew:
                    with pytest.raises(NotFound):
                        await call(other)
                with pytest.raises(FailedPrecondition, match="ignores letter case"):
                    await logins.apply(other, Login("second"), ttl=60)
                with pytest.raises(FailedPrecondition, match="ignores letter case"):
                    await logins.create(other, Login("second"))
                assert other not in cache and cache.get(other) is None
                assert await logins.remove_all(prefix=other) == 0
            assert dict(cache) == {"Ab": Login("first")}
            assert (await anext(changes)).version == stored.version
            await logins.remove("Ab")
            assert (await anext(changes)).action == "remove"
        async with logins.hold("Held", Login()):
            assert await names(logins) == ["Held"]
        assert (await cluster.swarm()).format == format


async def test_a_kind_that_begins_before_the_move_stays_usable_by_the_previous_release(monkeypatch):
    found_swarms_in(monkeypatch, 12)
    async with one_node() as (_, cluster, _):
        await cluster.objects(Login).create("Ab", Login())
        assert (await cluster.objects(Mailbox, kind="Login").get("ab")).name == "Ab"


async def test_a_grant_follows_the_stored_kind_for_a_class_without_a_choice():
    async with manager_and_task() as (_, cluster, limited):
        await cluster.objects(Report).create("EU-1", Report(), ttl=60)
        reports = limited.objects(Report)
        for call in reports.get, reports.renew, lambda name: reports.create(name + "0", Report()):
            with pytest.raises(PermissionDenied):
                await call("EU-1")
    async with manager_and_task() as (_, cluster, limited):
        await cluster.objects(Mailbox, kind="Report").create("EU-1", Mailbox())
        reports = limited.objects(Report)
        await reports.apply("EU-1", Report(1))
        async with reports.hold("EU-2", Report()):
            assert await names(reports) == ["EU-1", "EU-2"]


@pytest.mark.parametrize("name", ["a\n\x1b[2J", "a "])
async def test_errors_quote_a_name_with_invisible_characters(name):
    async def check(call):
        with pytest.raises(pyswarm.SwarmError) as raised:
            await call
        assert f"Session {name!r} " in str(raised.value)

    async with one_node() as (_, cluster, _):
        sessions = cluster.objects(Session)
        await check(sessions.get(name))
        await check(sessions.renew(name))
        handle = await sessions.create(name, Session())
        assert repr(name) in repr(handle)
        await check(sessions.create(name, Session()))
        await check(sessions.hold(name, Session()).start())
        await sessions.apply(name, Session("ada"))
        await check(handle.update(Session("bob")))
