"""A failure has the form that docs/reference/fleets.md describes."""

from __future__ import annotations

import pytest

from pyswarm.testing import placement

FAILURE = """\
database: expected 0 pending, but found 3

database: no suitable node (4 nodes not available for new tasks; insufficient resources on 2 nodes)
  resources: needs 6 GiB of memory, rack3-1 has 2 GiB free of 8 GiB
  resources: needs 6 GiB of memory, rack3-2 has 2 GiB free of 8 GiB
  ready: rack1-1 is down
  ready: rack1-2 is down
  ready: rack2-1 is down
  ready: rack2-2 is down

SERVICE   NODE       TASKS
web       rack3-1    3
web       rack3-2    3
database  rack3-1    1
database  rack3-2    1
database  (pending)  3  no suitable node (4 nodes not available for new tasks; insufficient resources on 2 nodes)
web       (lost)     2  rack2-1 is down
web       (lost)     1  rack2-2 is down
database  (lost)     1  rack2-1 is down
database  (lost)     1  rack2-2 is down
"""  # noqa: E501


def test_a_failure_names_the_filters_and_lists_all_tasks() -> None:
    racks = [
        node
        for rack in (1, 2, 3)
        for node in placement.nodes(2, f"rack{rack}", labels={"rack": rack}, cpus=4, memory="8g")
    ]
    preferences = ["spread=node.labels.rack"]
    web = placement.service("web", replicas=6, reserve_cpu=1, preferences=preferences)
    database = placement.service("database", replicas=5, reserve_memory="6g")
    fleet = placement.fleet(racks, [web, database]).settled().lose(rack=1).settled().lose(rack=2)
    with pytest.raises(AssertionError) as caught:
        placement.assert_pending(fleet, "database", 0)
    assert f"{caught.value}\n" == FAILURE
