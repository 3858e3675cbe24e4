"""Unit tests for placement: builders for nodes and services, fleets, and assertions that explain.

Under pytest, the fixture ``placement`` is this module, and ``assert_placed``, ``assert_pending``
and ``assert_spread`` are fixtures too. The module also works without pytest::

    def test_web_survives_a_rack(placement, assert_placed):
        first = placement.nodes(2, "a", labels={"rack": 1})
        second = placement.nodes(2, "b", labels={"rack": 2})
        fleet = placement.fleet([*first, *second], [placement.service("web", replicas=4)])
        assert_placed(fleet.lose(rack=1), "web", 4, on={"rack": 2})
        fleet.assert_survives(any_of="rack")

A label, node or service that matches nothing raises :class:`~pyswarm.errors.NotFound`.
"""

from pyswarm._base.exports import export_classes
from pyswarm.errors import PlacementWarning
from pyswarm.testing.placement.assertions import (
    HasPlacement,
    assert_pending,
    assert_placed,
    assert_spread,
    plan_of,
)
from pyswarm.testing.placement.builders import NodeKeys, ServiceKeys, Where, node, nodes, service
from pyswarm.testing.placement.capacity import Capacity
from pyswarm.testing.placement.conformance import check_plugin
from pyswarm.testing.placement.files import document, load
from pyswarm.testing.placement.fleets import Fleet, FleetOptions, fleet

__all__ = [
    "Capacity", "Fleet", "FleetOptions", "HasPlacement", "NodeKeys", "PlacementWarning",
    "ServiceKeys", "Where", "assert_pending", "assert_placed", "assert_spread", "check_plugin",
    "document", "fleet", "load", "node", "nodes", "plan_of", "service",
]  # fmt: skip

export_classes(globals())
