"""Specs that an application changes in place, or whose class it defines again."""

from dataclasses import make_dataclass

import pytest

from pyswarm import InvalidArgument
from support.held_objects import Member, one_node


async def test_every_update_stores_an_edited_spec_and_refresh_discards_it():
    async def in_transaction():
        async with cluster.transaction() as tx:
            tx.objects(Member).update(one)

    async with one_node() as (_, cluster, members):
        one = await members.create("a", Member())
        one.spec.load = 9
        await one.refresh()
        writes = lambda: one.update(one.spec), one.update, lambda: one.update(ttl=9), in_transaction
        for load, write in enumerate(writes, 1):
            one.spec.load += 1
            await write()
            assert (await members.get("a")).spec == Member(load)
        one.spec.load = "high"
        with pytest.raises(InvalidArgument, match="cannot be stored"):
            await one.update()


async def test_the_error_for_a_redefined_class_names_the_cause():
    async with one_node() as (_, _, members):
        with pytest.raises(InvalidArgument, match="another class that is also called Member"):
            await members.apply("a", make_dataclass("Member", [])())
