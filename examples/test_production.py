"""Placement tests for a production swarm. Run them with ``pytest examples/test_production.py``.

``production/nodes.json`` describes twelve sample nodes in three zones. Save your own with
``docker node inspect $(docker node ls -q) > nodes.json``. No swarm is needed to run the tests.
"""

from pathlib import Path

import pytest

from pyswarm.testing import placement

FILES = Path(__file__).parent / "production"


def production(version: str) -> placement.Fleet:
    return placement.load(
        nodes=FILES / "nodes.json", stack=FILES / "stack.yml", env={"VERSION": version}
    )


@pytest.fixture(scope="module")
def fleet() -> placement.Fleet:
    return production("1.4")


def test_everything_runs_where_it_should(fleet: placement.Fleet) -> None:
    assert not fleet.missing
    placement.assert_placed(fleet, "db", on={"disk": "ssd"})
    placement.assert_placed(fleet, "web", 0, on={"node.role": "manager"})
    placement.assert_spread(fleet, "web", over="zone")


def test_any_zone_may_fail(fleet: placement.Fleet) -> None:
    fleet.assert_survives(any_of="zone")


def test_any_node_may_fail_but_not_any_two(fleet: placement.Fleet) -> None:
    fleet.assert_survives(any_of="node")
    with pytest.raises(AssertionError, match="1 of 3 managers would be left"):
        fleet.assert_survives(any_of="node", count=2)


def test_the_database_needs_two_of_its_three_nodes(fleet: placement.Fleet) -> None:
    assert [name[:5] for name in fleet.weakest_point("db")] == ["data-", "data-"]


def test_the_next_release_rolls_out(fleet: placement.Fleet) -> None:
    fleet.assert_rolls_out(*production("1.5").services)


def test_no_release_while_a_zone_is_down(fleet: placement.Fleet) -> None:
    """A start-first update needs room for new tasks beside the old ones."""
    busy = fleet.lose(zone="a")
    busy = busy.scale("web", busy.capacity("web"))
    placement.assert_placed(busy, "web")
    with pytest.raises(AssertionError, match="web: the update is stuck after 0"):
        busy.assert_rolls_out(*production("1.5").scale("web", busy.capacity("web")).services)
