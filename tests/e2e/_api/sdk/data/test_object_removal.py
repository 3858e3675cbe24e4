"""``remove_all``, and what a full swarm still accepts."""

import pytest
import trio

from pyswarm import DeadlineExceeded, InvalidArgument, ResourceExhausted, Unavailable
from pyswarm._api.control.permissions import CONDITIONS_MAX
from pyswarm._api.sdk.data import object_removal
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._core.node.turns import quota
from support import credentials
from support.held_objects import Member, names, one_node
from support.state_quota import Report, fill, small_swarm


async def create_seven(members):
    for number in range(7):
        await members.create(f"m{number}", Member(), labels={"stage": "test"})


@pytest.fixture
def before_second_step(monkeypatch):
    """A list for a function that runs between the second step's read and its write."""
    hooks, write = [], ObjectRequests._remove_together
    steps = []

    async def remove(self, objects, labels):
        steps.append(objects)
        if len(steps) == 2:
            await hooks.pop()()
        await write(self, objects, labels)

    monkeypatch.setattr(object_removal, "REMOVALS_PER_STEP", 3)
    monkeypatch.setattr(ObjectRequests, "_remove_together", remove)
    return hooks


async def test_a_selector_that_the_manager_skips_for_a_credential_still_selects():
    cls = credentials.Report
    selector = ",".join(["stage=test", *(f"k{number}!=v" for number in range(CONDITIONS_MAX))])
    async with credentials.manager_and_task() as (_, cluster, limited):
        for name, stage in ("eu-1", "test"), ("eu-2", "live"):
            await cluster.objects(cls).create(name, cls(), labels={"stage": stage})
        assert [one.name for one in await limited.objects(cls).list(label=selector)] == ["eu-1"]


async def test_remove_all_spares_an_object_that_stops_matching(before_second_step):
    async def interfere():
        await members.apply("m3", Member(), labels={"stage": "live"})
        await members.apply("m4", Member(1))
        await members.remove("m6")

    before_second_step.append(interfere)
    async with one_node() as (_, _, members):
        await create_seven(members)
        for empty in {}, {"prefix": ""}, {"label": {}}:
            with pytest.raises(InvalidArgument, match="needs a prefix or a label"):
                await members.remove_all(**empty)
        assert (
            await members.remove_all(label=[])
            == await members.remove_all(prefix="m", label=())
            == 0
        )
        assert await members.remove_all(label="stage!=live") == 5
        assert await names(members) == ["m3"]


async def lose_the_leader():
    raise Unavailable("there is no leader")


@pytest.mark.parametrize(
    ("fault", "error"), [(lose_the_leader, Unavailable), (trio.sleep_forever, DeadlineExceeded)]
)
async def test_an_interrupted_remove_all_says_what_remains(before_second_step, fault, error):
    before_second_step.append(fault)
    async with one_node() as (_, cluster, members):
        await create_seven(members)
        with pytest.raises(error, match="removed 3 objects, and those after 'm2'") as raised:
            await cluster.with_timeout(1).objects(Member).remove_all(prefix="m")
        assert raised.value.details == {"removed": 3, "after": "m2", "outcome": "unknown"}
        assert await members.remove_all(prefix="m") == 4


async def test_a_full_swarm_is_emptied_through_finalizers():
    may_finish = trio.Event()

    async def reconcile(member, cluster):
        await cluster.configs.create("refused", b"x" * 5000)

    async def finalize(member, cluster):
        await may_finish.wait()
        await cluster.configs.create(member.name, b"x" * 5000)
        await cluster.run(["bye"], image="farewell")

    async def farewell(task):
        pass

    async with one_node(images={"farewell": farewell}) as (swarm, cluster, members):
        await cluster.update(state_quota="1MiB")
        await members.create("m", Member())
        await fill(cluster)
        async with cluster.controller(Member, reconcile, finalize=finalize):
            await swarm.advance(1)
            assert "quota" in (await members.get("m")).error
            assert [await members.remove_all(prefix="m") for _ in range(2)] == [1, 0]
            may_finish.set()
            await swarm.advance(5)
            assert await members.list() == [] and await names(cluster.configs) == ["m"]


async def test_a_full_swarm_accepts_a_few_small_held_objects(monkeypatch):
    monkeypatch.setattr(quota, "PRESENCE_OBJECTS", 1)
    async with small_swarm() as (_, cluster):
        await fill(cluster)
        replicas = cluster.objects(Report, kind="Replica")
        async with replicas.hold("a", Report()) as held:
            await held.update(Report("ready"))
            with pytest.raises(ResourceExhausted):
                await held.update(Report("x" * quota.PRESENCE_BYTES))
            with pytest.raises(ResourceExhausted):
                await replicas.hold("b", Report()).start()


async def test_an_empty_label_value_does_not_remove_the_objects_of_every_value():
    async with one_node() as (_, _, members):
        await members.create("a", Member(), labels={"tenant": "7"})
        await members.create("b", Member(), labels={"tenant": "Nw=="})
        for label in "tenant=", ["tenant=8", "tenant="]:
            with pytest.raises(InvalidArgument, match="has no value"):
                await members.remove_all(label=label)
        assert await members.remove_all(label={"tenant": ""}) == 0
        assert await members.remove_all(label="tenant==") == 0
        assert await members.remove_all(label="tenant=Nw==") == 1
        assert await members.remove_all(label="tenant") == 1
