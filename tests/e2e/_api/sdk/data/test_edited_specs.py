"""Specs that an application changes in place, or whose class it defines again."""

from dataclasses import field, make_dataclass
from itertools import count

import pytest

from pyswarm import FailedPrecondition, InvalidArgument, OutOfSequence, Unavailable, admit, kind
from pyswarm._api.sdk.object_requests import ObjectRequests
from support.format_versions import found_swarms_in
from support.held_objects import Member, intercept, one_node


async def update_in_transaction(cluster, handle, spec=None):
    async with cluster.transaction() as tx:
        tx.objects(Member).update(handle, spec)


async def test_an_edited_spec_is_stored_and_refresh_discards_it():
    async with one_node() as (_, cluster, members):
        one = await members.create("a", Member())
        one.spec.load = 9
        await one.refresh()
        one.spec.load += 1
        await one.update(one.spec)
        assert (await members.get("a")).spec == Member(1)
        one.spec.load += 1
        await update_in_transaction(cluster, one, one.spec)
        assert (await members.get("a")).spec == Member(2)
        one.spec.load = "high"
        with pytest.raises(InvalidArgument, match="cannot be stored"):
            await one.update(one.spec)


async def test_an_update_that_would_drop_an_edit_is_refused():
    async with one_node() as (_, cluster, members):
        one = await members.create("a", Member(1))
        one.spec.load = 2
        for write in (
            lambda: update_in_transaction(cluster, one),
            lambda: one.update(labels={"a": "b"}),
            lambda: one.update(ttl=60),
        ):
            with pytest.raises(InvalidArgument, match="would not store it"):
                await write()
        await update_in_transaction(cluster, one, one.spec)
        with pytest.raises(OutOfSequence):  # the edit is stored, and the handle is outdated
            await one.update(labels={"a": "b"})
        one.spec.load = 3
        with pytest.raises(OutOfSequence):
            await one.update(one.spec)


async def test_a_wait_that_would_discard_an_edit_is_refused():
    async with one_node() as (_, _, members):
        one = await members.create("a", Member(1))
        one.spec.load = 2
        with pytest.raises(InvalidArgument, match="would discard"):
            await one.wait_for(lambda current: True)
        await one.update(one.spec)
        assert (await members.get("a")).spec == Member(2)


async def test_a_wait_discards_an_edit_that_was_stored_or_has_failed():
    async with one_node() as (_, cluster, members):
        one = await members.create("a", Member(1))
        one.spec.load = 2
        await members.apply("a", one.spec)
        await one.wait_for(lambda current: True)
        one.spec.load = 3
        await update_in_transaction(cluster, one, one.spec)
        await members.apply("a", Member(4))
        await one.wait_for(lambda current: True)
        await members.apply("a", Member(5))
        one.spec.load = 6
        with pytest.raises(OutOfSequence):
            await one.update(one.spec)
        assert (await one.wait_for(lambda current: True)).spec == Member(5)


@pytest.mark.parametrize("returns", [True, False])
async def test_an_edit_counts_even_if_equality_ignores_its_field(returns):
    def strip(spec, request):
        spec.password = ""
        return spec if returns else None

    cls = make_dataclass("Login", [("password", str, field(compare=False))])
    async with one_node(admission=[admit(cls, strip)]) as (_, cluster, _):
        one = await cluster.objects(cls).create("a", cls("secret"))
        assert one.spec.password == ""
        one.spec.password = "other"
        with pytest.raises(InvalidArgument, match="would not store it"):
            await one.update(labels={"a": "b"})


@pytest.mark.parametrize("has_eq", [True, False])
async def test_a_generated_default_is_no_edit_and_hides_none(has_eq):
    serial = "serial", int, field(default_factory=count().__next__)
    cls = make_dataclass("Member", [("load", int), serial], eq=has_eq)
    async with one_node() as (_, cluster, members):
        await members.create("a", Member())
        one = await cluster.objects(cls).get("a")
        assert one.spec.load == 0
        await one.update(labels={"a": "b"})
        one.spec.load = 1
        with pytest.raises(InvalidArgument, match="would not store it"):
            await one.update(labels={})


async def test_a_failed_write_can_be_repeated_but_its_edit_cannot(monkeypatch):
    async with one_node() as (_, _, members):
        one = await members.create("a", Member(100))
        intercept(monkeypatch, ObjectRequests, "_write", *[Unavailable("no leader")] * 2)
        for edit in 0, -10:
            one.spec.load += edit
            with pytest.raises(Unavailable):
                await one.update(one.spec)
        one.spec.load -= 10
        with pytest.raises(FailedPrecondition, match="was edited again"):
            await one.update(one.spec)
        one.spec.load += 10
        await one.update(one.spec)
        one.spec.load -= 1
        await one.update(one.spec)
        assert (await members.get("a")).spec == Member(89)


@pytest.mark.parametrize("failure", [OutOfSequence, ZeroDivisionError])
async def test_the_edits_of_a_failed_transaction_are_not_made_twice(failure):
    async def transfer(divisor=1):
        async with cluster.transaction() as tx:
            for account, amount in (payer, -10), (payee, 10):
                account.spec.load += amount
                tx.objects(Member).update(account, account.spec)
                assert 1 / divisor

    async with one_node() as (_, cluster, members):
        payer, payee = [await members.create(name, Member(100)) for name in "ab"]
        await members.apply("b", Member(200))
        with pytest.raises(failure):
            await transfer(failure is OutOfSequence)
        await payee.refresh()
        with pytest.raises(FailedPrecondition, match="Member a still has the edits"):
            await transfer()
        await payer.refresh()
        await transfer()
        assert [one.spec.load for one in await members.list()] == [90, 210]


async def test_admission_can_edit_its_argument_and_a_refused_spec_can_be_corrected():
    def cap(spec, request):
        if spec.load < 0:
            raise FailedPrecondition("the load is negative")
        spec.load = min(spec.load, 100)

    async with one_node(admission=[admit(Member, cap)]) as (_, _, members):
        one = await members.create("a", Member(5000))
        assert one.spec == Member(100)
        one.spec.load = -1
        with pytest.raises(FailedPrecondition, match="negative"):
            await one.update(one.spec)
        one.spec.load = 200
        await one.update(one.spec)
        assert (await members.get("a")).spec == Member(100)


async def test_an_edit_by_admission_counts_only_once_every_leader_stores_it(monkeypatch):
    found_swarms_in(monkeypatch, 12)
    admission = [admit(Member, lambda spec, request: setattr(spec, "load", 1))]
    async with one_node(admission=admission) as (_, _, members):
        assert (await members.create("a", Member(5))).spec == Member(5)


async def test_admission_that_only_reads_leaves_an_earlier_version_as_it_is():
    newer = kind("Member", version=2)(make_dataclass("Member", [("load", int)], eq=False))
    async with one_node(admission=[admit(newer, lambda spec, request: None)]) as (_, _, members):
        assert (await members.create("a", Member())).class_version == 1


async def test_the_error_for_a_redefined_class_names_the_cause():
    async with one_node() as (_, _, members):
        with pytest.raises(InvalidArgument, match="another class that is also called Member"):
            await members.apply("a", make_dataclass("Member", [])())


async def test_a_handle_keeps_the_edits_of_a_spec_that_is_stored_in_other_objects():
    cls = make_dataclass("Counter", [("value", int)])
    async with one_node() as (_, cluster, _):
        counters = cluster.objects(cls)
        template = await counters.create("template", cls(0))
        for name in "abc":
            template.spec.value += 1
            await counters.create(name, template.spec)
        assert [one.spec.value for one in await counters.list()] == [0, 1, 2, 3]
