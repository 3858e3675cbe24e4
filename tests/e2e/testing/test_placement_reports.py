"""What pytest shows of the results of fleets."""

import os
import re
import subprocess
import sys

import pytest

REPORTED = """
import pytest
from pyswarm.testing import placement as p
from pyswarm.testing.placement import timing

timing.WORK_MAX = 0
NODES = [p.node(f"n{n}", labels={"zone": n % 3}) for n in range(30)]
WEB = p.service("web", replicas=30)

def test_proved():
    p.fleet(NODES, [WEB]).assert_survives("zone", accept_simulated=True)

@pytest.mark.parametrize("again", [1, 2])
def test_simulated(again):
    filters = [lambda node, group: bool(group.cluster.nodes)]
    p.fleet(NODES, [WEB], filters=filters).assert_survives("zone", accept_simulated=True)

def test_failed():
    p.assert_pending(p.fleet(NODES, [WEB]), "web")
"""


@pytest.mark.long
@pytest.mark.parametrize("options", [[], ["-v", "-p", "xdist", "-n", "1"]])
def test_pytest_counts_simulated_passes_and_shows_the_plan_only_with_v(tmp_path, options):
    (tmp_path / "test_fleet.py").write_text(REPORTED)
    (tmp_path / "conftest.py").write_text("from pyswarm.testing.plugin import pytest_configure")
    output = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "pyswarm.testing.plugin", *options],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    ).stdout
    assert output.count("placement assertions: 1 proved, 2 simulated without a proof") == 1
    assert "1 failed, 3 passed" in output
    assert bool(re.search(r"web +n29 +1", output)) == bool(options)
