"""Deferred annotations may name something that is imported only for type checkers."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, NotRequired, TypedDict

import pyswarm
from pyswarm.testing import LocalSwarm

if TYPE_CHECKING:
    from decimal import Decimal as Hidden


async def test_a_kind_with_deferred_annotations_is_stored():
    def upgrade(data: Hidden, version: int) -> Hidden:
        return data

    class Details(TypedDict):
        price: Hidden
        discount: NotRequired[Hidden]

    @pyswarm.kind("Offer", version=2, upgrade=upgrade)
    @dataclass
    class Offer:
        details: Details

    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        offers = swarm.managers[0].objects(Offer)
        await offers.create("tea", Offer({"price": 1}))
        assert (await offers.get("tea")).spec == Offer({"price": 1})
