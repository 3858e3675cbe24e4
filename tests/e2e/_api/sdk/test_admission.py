"""Admission functions decide on every service spec, and managers agree on their plug-ins."""

from __future__ import annotations

import attrs
import pytest
import trio

from pyswarm import (
    AddService,
    Cluster,
    Converged,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    ResourceExhausted,
    service_spec,
)
from pyswarm.storage import MemoryDirectory
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES, executor, one_node, until


def quota(spec, request):
    others = [one.spec for one in request.view.services() if one.spec.name != spec.name]
    if sum(one.mode.replicas for one in (spec, *others)) > 3:
        raise ResourceExhausted("at most 3 replicas")


def stamp(spec, request):
    return attrs.evolve(spec, labels={**spec.labels, "via": request.caller.via})


def write_stack(tmp_path, replicas):
    path = tmp_path / "stack.yml"
    path.write_text(f"services:\n  web: {{image: sleeper, deploy: {{replicas: {replicas}}}}}\n")
    return path


async def test_every_entry_point_is_admitted(tmp_path):
    async with one_node(admission=[quota]) as cluster:
        web = await cluster.services.create("web", image="sleeper", replicas=3)
        await web.scale(1)
        await cluster.services.create("db", image="sleeper", replicas=2)
        for refused in (
            lambda: cluster.services.create("more", image="sleeper"),
            lambda: cluster.services.apply("web", image="sleeper", replicas=2),
            lambda: web.scale(2),
            lambda: web.scale(2, because="load"),
            web.rollback,
            lambda: cluster.plan(scale={"web": 2}),
            lambda: cluster.plan(AddService(service_spec("more", image="sleeper"))),
            lambda: cluster.stacks.diff("shop", write_stack(tmp_path, 1)),
            lambda: cluster.stacks.deploy("shop", write_stack(tmp_path, 1)),
        ):
            with pytest.raises(ResourceExhausted, match="at most 3") as caught:
                await refused()
            assert caught.value.details["admission"] == "quota"
        replicas = {one.name: one.spec.mode.replicas for one in await cluster.services.list()}
        assert replicas == {"web": 1, "db": 2}


async def test_concurrent_callers_cannot_exceed_a_quota_together():
    async def create(name):
        try:
            await cluster.services.create(name, image="sleeper")
        except ResourceExhausted:
            refused.append(name)

    refused = []
    async with one_node(admission=[quota]) as cluster, trio.open_nursery() as nursery:
        for number in range(10):
            nursery.start_soon(create, f"web-{number}")
    assert len(refused) == 7


async def test_applying_a_spec_that_admission_changes_is_idempotent(tmp_path):
    async with one_node(admission=[stamp]) as cluster:
        first = await cluster.services.apply("db", image="sleeper")
        again = await cluster.services.apply("db", image="sleeper")
        assert again.spec.labels == {"via": "python"}
        assert (again.version, again.value.previous_spec) == (first.version, None)
        await cluster.stacks.deploy("shop", write_stack(tmp_path, 1))
        await cluster.stacks.deploy("shop", write_stack(tmp_path, 2))
        assert not await cluster.stacks.diff("shop", write_stack(tmp_path, 2))
        await cluster.stacks.deploy("shop", write_stack(tmp_path, 2))
        await (await cluster.stacks.get("shop")).rollback()
        assert (await cluster.services.get("shop_web")).spec.mode.replicas == 1


async def test_a_function_sees_the_old_spec_and_the_kind_of_request():
    seen = []

    def record(spec, request):
        old = request.old and request.old.mode.replicas
        seen.append((old, spec.mode.replicas, request.is_rollback, request.is_dry_run))

    async with one_node(admission=[record]) as cluster:
        web = await cluster.services.create("web", image="sleeper")
        await web.scale(2)
        await web.rollback()
        await cluster.plan(scale={"web": 5})
    no, yes = False, True
    assert seen == [(None, 1, no, no), (1, 2, no, no), (2, 1, yes, no), (1, 5, no, yes)]


def refuse(spec):
    raise InvalidArgument("that image is banned \udcff" + "!" * 10_000)


@pytest.mark.parametrize(
    ("decide", "state", "text"),
    [
        (lambda spec: attrs.evolve(spec, labels={"a": "b"}), "rollback_completed", "completed"),
        (refuse, "paused", "not rolled back: refused by admission: that image is banned"),
        (lambda spec: 1 / 0, "paused", "ZeroDivisionError"),
        (
            lambda spec: service_spec("web", image="x", networks=["gone"]),
            "paused",
            "gone not found",
        ),
    ],
)
async def test_an_automatic_rollback_is_admitted(decide, state, text):
    callers = []

    def on_rollback(spec, request):
        if not request.is_rollback:
            return spec
        callers.append((request.caller.via, request.old.task.container.image))
        return decide(spec)

    async with one_node(admission=[on_rollback]) as cluster:
        web = await cluster.services.create(
            "web", image="sleeper", update_failure_action="rollback", rollback_monitor="10ms"
        )
        await web.update(image="failer")

        async def has_ended():
            await web.refresh()
            status = web.value.update_status
            return status is not None and not status.state.is_under_way

        await until(has_ended)
        assert web.value.update_status.state.value == state
        assert text in web.value.update_status.message
        assert callers == [("swarm", "failer")]
        expected = ("failer", {}) if state == "paused" else ("sleeper", {"a": "b"})
        assert (web.spec.task.container.image, web.spec.labels) == expected
        assert await cluster.check() == []


@pytest.mark.parametrize(
    ("broken", "error", "text"),
    [
        (lambda spec: spec.labels["team"], FailedPrecondition, "faulty failed.*KeyError"),
        (lambda spec: False, FailedPrecondition, "returned a bool"),
        (lambda spec: attrs.evolve(spec, name="other"), FailedPrecondition, "renamed"),
        (lambda spec: service_spec("bad", image="x", networks=["gone"]), NotFound, "gone"),
    ],
)
async def test_a_faulty_function_refuses_only_its_request(broken, error, text):
    def faulty(spec, request):
        return broken(spec) if spec.name == "bad" else spec

    async with one_node(admission=[faulty]) as cluster:
        with pytest.raises(error, match=text):
            await cluster.services.create("bad", image="sleeper")
        await cluster.services.create("good", image="sleeper")
        assert [one.name for one in await cluster.services.list()] == ["good"]


@pytest.mark.parametrize("admission", [[trio.sleep], quota, ["quota"], [dict]])
def test_an_unusable_function_is_refused_at_once(admission):
    with pytest.raises(InvalidArgument, match="admission"):
        Cluster.init(admission=admission)


async def test_events_on_every_manager_name_the_caller():
    async with LocalSwarm(2, 0, images=IMAGES) as swarm:
        follower = next(one for one in swarm.managers if not one.is_leader)
        web = await follower.services.create("web", image="sleeper")
        await web.update(publish_add=["8080:80"])  # the allocator writes the service afterwards
        await web.remove()
        for manager in swarm.managers:
            async with manager.events(after=0, kinds=["service", "task"]) as events:
                callers = []
                async for event in events:
                    if event.kind == "task":
                        assert event.caller is None
                    elif event.caller:
                        callers.append((event.action, event.caller.node_id, event.caller.via))
                    if (event.kind, event.action) == ("service", "remove"):
                        break
            actions = ("create", "update", "remove")
            assert callers == [(one, follower.node_id, "python") for one in actions]
            assert event.to_dict()["caller"]["via"] == "python"


def anywhere(node, group):
    return True


async def plugins(cluster):
    return (await cluster.swarm()).plugins


async def test_an_omitted_admission_function_is_required_until_it_is_removed():
    state = MemoryDirectory()
    async with one_node(state_dir=state, admission=[quota], filters=[anywhere]) as cluster:
        assert await plugins(cluster) == ("admission:quota", "filter:anywhere")
        with pytest.raises(FailedPrecondition, match="still has"):
            await cluster.remove_plugin("admission:quota")
    async with Cluster.open(state, executor=executor()) as cluster:
        await cluster.wait_ready()
        with pytest.raises(FailedPrecondition, match="lacks admission:quota"):
            await cluster.services.create("web", image="sleeper")
        with pytest.raises(NotFound):
            await cluster.remove_plugin("quota")
        await cluster.remove_plugin("admission:quota")
        web = await cluster.services.create("web", image="sleeper", replicas=4)
        assert isinstance(await web.wait_converged(timeout=30), Converged)
        assert await plugins(cluster) == ()


async def test_a_leader_without_a_plugin_hands_over_or_does_not_decide():
    async with LocalSwarm(3, 0, images=IMAGES) as swarm:
        name = next(one for one in swarm.names if not swarm[one].is_leader)
        other = swarm[next(one for one in swarm.names if one != name)]
        web = await other.services.create("web", image="sleeper", replicas=0)
        await swarm.stop(name)
        await swarm.restart(name, filters=[anywhere])
        await until(lambda: swarm[name].is_leader)
        await swarm.stop(name)
        await until(lambda: any(one.is_leader for one in swarm.managers))
        await web.scale(1)
        (explanation,) = await other.explain("web")
        assert "lacks filter:anywhere" in explanation.reason
        assert not (await web.tasks())[0].node_id
        await swarm.restart(name)
        await until(web.running)
        assert await plugins(other) == ()
