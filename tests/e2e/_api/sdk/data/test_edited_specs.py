"""Specs that an application changes in place, or whose class it defines again."""

from dataclasses import field, make_dataclass
from itertools import count

import pytest

from pyswarm import InvalidArgument
from support.held_objects import Member, one_node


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


async def test_an_update_without_a_spec_warns_about_edits_and_leaves_them_in_the_handle(caplog):
    async with one_node() as (_, cluster, members):
        template = await members.create("template", Member(1), ttl=60)
        draft = template.spec
        draft.load = 2
        await members.create("copy", draft)
        await update_in_transaction(cluster, template)
        await template.update()
        await template.update(labels={"copied": "yes"})
        assert (await members.get("template")).spec == Member(1)
        assert caplog.text.count("object.edit-not-stored") == 3
        await template.update(template.spec)
        assert (await members.get("template")).spec == Member(2)


async def test_a_generated_default_is_no_edit(caplog):
    serial = "serial", int, field(default_factory=count().__next__)
    async with one_node() as (_, cluster, members):
        await members.create("a", Member())
        one = await cluster.objects(make_dataclass("Member", [("load", int), serial])).get("a")
        assert one.spec.load == 0
        await one.update()
        assert one.generation == 1 and "object.edit-not-stored" not in caplog.text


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
