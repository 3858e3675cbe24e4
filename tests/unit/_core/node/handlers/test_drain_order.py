"""The label with which a node is drained without a gap."""

from __future__ import annotations

import pytest

from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model import NodeSpec
from pyswarm.model.draining import DRAIN_ORDER, check_drain_order
from pyswarm.model.formats import FORMAT


def order(word: str) -> NodeSpec:
    return NodeSpec(labels={DRAIN_ORDER: word})


def test_drain_order_label_is_validated_and_needs_upgraded_managers() -> None:
    for word in ("start-first", "stop-first"):
        check_drain_order(order(word), NodeSpec(), FORMAT)
    with pytest.raises(InvalidArgument, match="expected stop-first or start-first, not 'first'"):
        check_drain_order(order("first"), NodeSpec(), FORMAT)
    check_drain_order(order("stop-first"), NodeSpec(), 1)
    check_drain_order(order("start-first"), order("start-first"), 1)
    with pytest.raises(FailedPrecondition, match="is not known to all managers"):
        check_drain_order(order("start-first"), NodeSpec(), 1)
