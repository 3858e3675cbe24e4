"""The failure that docs/reference/fleets.md shows is the one that is raised."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from pyswarm.testing import placement

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "fleets.md"


def test_documented_failure_message_matches_the_real_one() -> None:
    section = PAGE.read_text().partition("## Reading a failure")[2]
    shown = re.findall(r"```text\n(.*?)```", section, re.DOTALL)[0]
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
    assert f"AssertionError: {caught.value}\n" == shown
