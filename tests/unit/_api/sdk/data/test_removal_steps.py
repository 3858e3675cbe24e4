"""How ``remove_all`` divides its work."""

from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from pyswarm._api.sdk.data import object_removal
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm.errors import NotFound, Unavailable
from support.held_objects import Member, intercept, one_node


@asynccontextmanager
async def seven_members(monkeypatch):
    monkeypatch.setattr(object_removal, "REMOVALS_PER_STEP", 2)
    async with one_node() as (_, _, members):
        for number in range(7):
            await members.create(f"a{number}", Member())
        yield members


async def test_steps_shrink_after_a_conflict_and_grow_again(monkeypatch):
    async with seven_members(monkeypatch) as members:
        conflicts = NotFound("gone"), NotFound("gone")
        steps = intercept(monkeypatch, ObjectRequests, "_remove_together", *conflicts)
        await members.remove_all(prefix="a")
    assert [len(objects) for _, objects, *_ in steps[:5]] == [2, 1, 1, 2, 2]


async def test_a_removal_by_prefix_has_no_condition(monkeypatch):
    async with seven_members(monkeypatch) as members:
        steps = intercept(monkeypatch, ObjectRequests, "_remove_together")
        await members.remove_all(prefix="a")
    assert {condition for _, objects, *_ in steps for _, condition in objects} == {0}


async def test_a_failure_reports_how_far_the_removal_has_come(monkeypatch):
    async with seven_members(monkeypatch) as members:
        intercept(monkeypatch, ObjectRequests, "_remove_together", None, None, Unavailable("down"))
        with pytest.raises(Unavailable, match="removed 4 objects") as raised:
            await members.remove_all(prefix="a")
    assert raised.value.outcome == "unknown"
    assert raised.value.details["after"] == "a3"


async def test_a_removal_registers_the_finalizers_of_this_process(monkeypatch):
    monkeypatch.setattr(object_removal, "register_finalizers", register := AsyncMock())
    async with seven_members(monkeypatch) as members:
        await members.remove_all(prefix="a")
    register.assert_called()
