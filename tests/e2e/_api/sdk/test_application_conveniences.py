"""Caches without a quorum, waits for objects, defaults, and paths that have to agree."""

import logging
from dataclasses import dataclass, replace
from types import MappingProxyType

import attrs
import pydantic
import pytest
import trio

import pyswarm
from pyswarm import DeadlineExceeded, InvalidArgument, LocalSwarm, NotFound, OutOfSequence
from pyswarm.model.custom_objects.immutable import is_immutable
from support.calling_styles import caller as caller, done, entered


@dataclass(frozen=True)
class Flag:
    value: int = 0


@dataclass(frozen=True)
class Access:
    admins: list[str]


async def test_a_stale_cache_starts_without_a_quorum_and_catches_up():
    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        cluster = swarm["node-1"]
        flags = cluster.objects(Flag)
        created = await flags.create("dark", Flag(1))
        async with flags.cache(stale=True) as cache:
            assert cache.stale_since is None
        await swarm.crash("node-2")
        await swarm.crash("node-3")
        await swarm.advance("1m")
        async with flags.cache(stale=True, timeout="200ms") as cache:
            assert cache == {"dark": Flag(1)}
            assert created.created_at - 0.001 < cache.stale_since < cluster.now() - 55
            await swarm.restart("node-2")
            await flags.apply("dark", Flag(2))
            await swarm.advance("3s")
            assert (cache["dark"], cache.stale_since) == (Flag(2), None)


async def test_no_reader_of_a_cache_can_change_what_another_sees():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        objects = swarm.managers[0].objects(Access)
        await objects.create("Shop", Access(["root"]))
        async with objects.cache() as cache:
            before = cache.snapshot()
            for view in (cache, before):
                found = [view["Shop"], view.get("Shop"), dict(view)["Shop"]]
                for spec in (*found, *view.values(), *dict(view.items()).values()):
                    spec.admins.append("guest")
            assert cache == before == {"Shop": Access(["root"])}
            assert ("Shop", Access(["root"])) in cache.items()
            assert ("other", Access(["root"])) not in cache.items()


def test_only_values_that_are_frozen_throughout_count_as_immutable():
    class Model(pydantic.BaseModel, frozen=True):
        content: object

    frozen = attrs.make_class("Frozen", ["content"], frozen=True)
    for wrap in (Flag, frozen, lambda content: Model(content=content), lambda one: (one,)):
        assert is_immutable(wrap((Flag(1), "a", frozenset({None}))))
        assert not is_immutable(wrap(([],)))
        assert not is_immutable(wrap(MappingProxyType({"a": []})))
    assert not is_immutable(attrs.make_class("Mutable", ["content"])(1))


def test_waits_defaults_statuses_and_conditional_removals(caller):
    async def scenario(cluster):
        flags, missing = cluster.objects(Flag), object()
        for collection in (flags, cluster.services, cluster.stacks):
            assert await done(collection.get("absent", default=missing)) is missing
        await done(cluster.wait_ready(timeout="30s"))
        flag = await done(flags.create("dark", Flag(1)))
        with pytest.raises(DeadlineExceeded, match=r"Flag dark did not .* within 0\.01 s"):
            await done(flag.wait_for(lambda current: current.status, timeout="10ms"))
        outdated = await done(flags.get("dark", default=None))
        async with entered(cluster.controller(Flag, lambda flag, _: {"url": flag.name})):
            await done(flag.wait_for(lambda current: "url" in current.status, timeout="30s"))
        async with entered(flags.cache(stale=True)) as cache:
            await done(cache.sync())
            assert cache.status("dark") == flag.status == {"url": "dark"}
            with pytest.raises(KeyError):
                cache.status("absent")
        await done(flag.update(Flag(2)))
        with pytest.raises(OutOfSequence):
            await done(outdated.remove(if_unchanged=True))
        await done(flag.remove(if_unchanged=True))
        with pytest.raises(NotFound):
            await done(flag.wait_for(lambda current: False))

    caller.run(scenario)


async def test_durations_are_strings_too_and_an_invalid_name_is_named():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (cluster,) = swarm.managers
        async with cluster.lock("busy", timeout="0s") as lease:
            assert not await lease.wait_lost("1s")
            with pytest.raises(DeadlineExceeded, match="within 90 s"):
                await cluster.lock("busy", timeout="1m30s").__aenter__()
        assert (await cluster.update(heartbeat_period="7s")).spec.heartbeat_period == 7
        with pytest.raises(InvalidArgument, match="timeout"):
            await cluster.wait_ready(timeout="5")
        with pytest.raises(InvalidArgument, match=r"my\.web.* at most 63 ASCII letters"):
            await cluster.services.create("my.web", image="web")


async def test_following_a_tail_yields_every_line_of_a_later_task():
    async def web(task):
        task.log("one\ntwo\nthree")
        await trio.sleep_forever()

    async with LocalSwarm(1, 1, virtual_time=True, images={"web": web}) as swarm:
        service = await swarm.managers[0].services.create("web", image="web")
        await service.wait_converged()
        async with service.logs(follow=True, tail=1) as lines:
            assert (await anext(lines)).text == "three"
            await service.scale(2)
            assert [(await anext(lines)).text for _ in range(3)] == ["one", "two", "three"]


@dataclass(frozen=True)
class OldStep:
    run: str
    timeout: int = 0


@pyswarm.kind("Build")
@dataclass(frozen=True)
class OldBuild:
    steps: list[OldStep]


@dataclass(frozen=True)
class Step(OldStep):
    retries: int = 0


@dataclass(frozen=True)
class Build:
    steps: list[Step]


async def test_an_older_admission_function_keeps_new_fields_with_the_items_that_it_edits():
    def sort_with_defaults(spec, request):
        steps = sorted(spec.steps, key=lambda step: step.run)
        return OldBuild([replace(step, timeout=60) for step in steps])

    async with LocalSwarm(
        1, 0, virtual_time=True, admission=[pyswarm.admit(OldBuild, sort_with_defaults)]
    ) as swarm:
        builds = swarm.managers[0].objects(Build)
        build = await builds.create("one", Build([Step("test", 0, 1), Step("make", 0, 2)]))
        assert build.spec == Build([Step("make", 60, 2), Step("test", 60, 1)])


async def test_a_node_is_logged_by_its_name_and_is_no_manager_once_it_has_left(caplog):
    caplog.set_level(logging.INFO, "pyswarm")
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        (cluster,) = swarm.managers
        async with cluster.singleton("beat", lambda lease: None):
            await swarm.advance("1s")
        assert {record.node for record in caplog.records if hasattr(record, "event")} == {"node-1"}
        await cluster.leave(force=True)
        assert not cluster.is_manager
