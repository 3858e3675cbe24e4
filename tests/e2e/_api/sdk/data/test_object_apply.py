"""``apply`` is one request, unless its caller has to compare or merge the stored spec."""

from dataclasses import dataclass, field, make_dataclass
from typing import Any

import pydantic
import pytest
import trio

import pyswarm
from pyswarm import AlreadyExists, Grants, OutOfSequence, PermissionDenied
from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._runtime.request_ids import repeatable
from pyswarm.testing import LocalSwarm
from support.credentials import limited_to, manager
from support.object_caches import Flag, follower_of, virtual


@dataclass
class Disk:
    name: str


@dataclass
class Host:
    size: int = 0
    boot: Disk | None = None
    disks: list[Disk] = field(default_factory=list)
    mounts: dict[str, Disk] = field(default_factory=dict)
    notes: dict[str, Any] = field(default_factory=dict)


class HostModel(pydantic.BaseModel):
    size: int = 0
    boot: Disk | None = None
    disks: list[Disk] = []
    mounts: dict[str, Disk] = {}
    notes: dict[str, Any] = {}


@pytest.fixture
def calls(monkeypatch):
    """The reads and requests of the managers' callers."""
    made = []

    def record(name):
        method = getattr(Member, name)
        monkeypatch.setattr(
            Member, name, lambda *args, **options: made.append(name) or method(*args, **options)
        )

    record("read")
    record("request")
    return made


@pytest.mark.parametrize("cls", [Host, HostModel])
async def test_a_change_takes_one_request_and_an_equal_spec_one_read(cls, calls):
    full = cls(boot=Disk("a"), disks=[Disk("b")], mounts={"/": Disk("c")}, notes={"cart": [1]})
    async with virtual() as (_, cluster, _):
        hosts = cluster.objects(cls)
        for spec, options, expected in [
            (full, {"labels": {"a": "b"}}, ["request"]),
            (cls(disks=[Disk("d"), Disk("e")]), {}, ["request"]),
            (cls(), {}, ["request"]),
            (cls(), {}, ["read"]),
            (cls(), {"ttl": 30}, ["request"]),
            (cls(), {"ttl": 30}, ["request"]),
            (cls(), {"ttl": None}, ["request"]),
        ]:
            calls.clear()
            host = await hosts.apply("host", spec, **options)
            assert (calls, host.spec, host.labels) == (expected, spec, {"a": "b"})
        assert (host.generation, host.expires_at) == (3, None)
        assert not (await hosts.apply("host", cls(), labels={})).labels


@pytest.mark.parametrize("cls", [Host, HostModel])
@pytest.mark.parametrize("is_noticed", [True, False], ids=["by the node", "by the leader"])
async def test_fields_that_the_class_lacks_are_kept(cls, is_noticed, monkeypatch):
    if not is_noticed:  # as on a follower that lags
        monkeypatch.setattr(ObjectRequests, "_is_worth_sending", lambda *_: True)
    disk = {"name": "a", "encrypted": True}
    async with virtual() as (_, cluster, _):
        hosts = cluster.objects(cls)
        for name, stored, known in [
            ("zone", "eu", {}),
            ("boot", disk, {"boot": Disk("a")}),
            ("disks", [disk], {"disks": [Disk("a")]}),
            ("mounts", {"/": disk}, {"mounts": {"/": Disk("a")}}),
        ]:
            newer = make_dataclass(cls.__name__, [(name, Any)])
            await cluster.objects(newer).create(name, newer(stored))
            host = await hosts.apply(name, cls(size=2, **known))
            assert (host.spec.size, host.to_dict()["spec"][name]) == (2, stored)


async def test_watches_see_every_change_of_a_contended_name(calls):
    async with virtual(3) as (swarm, _, flags), follower_of(swarm).objects(Flag).watch() as changes:
        written = []

        async def write(number):
            flag = await swarm.managers[number % 3].objects(Flag).apply("flag", Flag(number))
            assert flag.spec == Flag(number)
            written.append((flag.version, flag.spec))

        calls.clear()
        async with trio.open_nursery() as nursery:
            for number in range(24):
                nursery.start_soon(write, number)
        assert calls == ["request"] * 24
        seen = [await anext(changes) for _ in written]
        assert [(change.version, change.spec) for change in seen] == sorted(written)
        with pytest.raises(OutOfSequence):
            await flags.apply("flag", Flag(), if_version=seen[-2].version)


@pytest.mark.parametrize(
    "error", [AlreadyExists, OutOfSequence, PermissionDenied, pyswarm.NotFound]
)
async def test_the_refusal_of_an_admission_function_is_not_retried(error):
    refused = []

    def only_zero(spec, request):
        if spec.value:
            refused.append(spec.value)
            raise error("this value is taken")

    newer = make_dataclass("Flag", [("zone", str)])
    admission = [pyswarm.admit(Flag, only_zero)]
    async with LocalSwarm(1, 0, virtual_time=True, admission=admission) as swarm:
        flags = swarm.managers[0].objects(Flag)
        await flags.create("old", Flag())
        await swarm.managers[0].objects(newer).create("merged", newer("eu"))
        for value, name in enumerate(["new", "old", "merged"], 1):
            with pytest.raises(error, match="is taken"):
                await flags.apply(name, Flag(value))
        assert refused == [1, 2, 3]


@pytest.mark.parametrize("later", [(), (2,), (2, 1)])
async def test_a_repeated_call_gets_its_first_answer(later):
    async with virtual() as (_, _, flags):
        with repeatable("call"):
            first = last = await flags.apply("flag", Flag(1))
        for value in later:
            last = await flags.apply("flag", Flag(value))
        with repeatable("call", age=1.0):
            assert (await flags.apply("flag", Flag(1))).version == first.version
        assert (await flags.get("flag")).version == last.version


async def test_a_reader_may_apply_only_an_equal_spec():
    async with manager() as cluster, limited_to(cluster, Grants(read=["Flag"])) as limited:
        flag = await cluster.objects(Flag).create("flag", Flag(1))
        assert await limited.objects(Flag).apply("flag", Flag(1)) == flag
        with pytest.raises(PermissionDenied, match="write"):
            await limited.objects(Flag).apply("flag", Flag(2))
