"""pytest does not count a test as passed if a fleet's result may not hold in a swarm."""

import os
import re
import subprocess
import sys

import pytest

TESTS = """
import pytest, unittest, warnings
from pyswarm.testing import placement as p
from pyswarm.testing.placement import timing

timing.SAMPLING_WORK_MAX = 1

@pytest.fixture(scope="module")
def fleet():
    services = [
        p.service("old", replicas=12, reserve_cpu=2),
        p.service("free", reserve_cpu=2),
        p.service("fixed", reserve_cpu=2, constraints=["node.hostname==node-12"]),
    ]
    return p.fleet(p.nodes(12, cpus=2), services).settled().remove("old")

@pytest.fixture(scope="module")
def checked(fleet):
    p.assert_placed(fleet, "fixed")

def test_unproved(fleet):
    p.assert_placed(fleet, "fixed")

def test_unproved_again(fleet):
    test_unproved(fleet)

def test_in_a_fixture(checked):
    pass

def test_in_a_shared_fixture(checked):
    pass

def test_in_a_fixture_by_name(request):
    request.getfixturevalue("checked")

@pytest.fixture
def checked_afterwards(fleet):
    yield
    p.assert_placed(fleet, "fixed")

def test_in_a_teardown(checked_afterwards):
    pass

@pytest.mark.filterwarnings("ignore")
def test_all_warnings_ignored(fleet):
    p.assert_placed(fleet, "fixed")

def test_proved(fleet):
    p.assert_placed(fleet, "free")

def test_later_failure(fleet):
    p.assert_placed(fleet, "fixed")
    p.assert_pending(fleet, "free")

@pytest.mark.filterwarnings("ignore::pyswarm.testing.placement.UnprovedWarning")
def test_accepted(fleet):
    p.assert_placed(fleet, "fixed")

@pytest.mark.filterwarnings("error::pyswarm.testing.placement.UnprovedWarning")
def test_refused(fleet):
    p.assert_placed(fleet, "fixed")

@pytest.fixture(scope="module")
def accepted_first(fleet):
    p.assert_placed(fleet, "fixed")

@pytest.mark.filterwarnings("ignore::pyswarm.testing.placement.UnprovedWarning")
def test_accepts_shared_results(accepted_first, checked):
    pass

def test_after_another_test_accepted(accepted_first):
    pass

@pytest.mark.filterwarnings("error::pyswarm.testing.placement.UnprovedWarning")
def test_refuses_a_shared_result(accepted_first):
    pass

@pytest.fixture(scope="module")
def accepting(fleet):
    with warnings.catch_warnings(action="ignore", category=p.UnprovedWarning):
        p.assert_placed(fleet, "fixed")

def test_accepted_by_its_fixture(accepting):
    pass

@pytest.fixture(scope="module")
def inner(fleet):
    p.assert_placed(fleet, "fixed")

@pytest.fixture(scope="module", params=["new", "cached"])
def outer(request):
    request.getfixturevalue("inner")

@pytest.mark.parametrize("user", [1, 2])
def test_nested(outer, user):
    pass

class TestOverride:
    @pytest.fixture
    def checked(self):
        pass

    def test_overridden_fixture(self, checked):
        pass

class TestExtension:
    @pytest.fixture
    def checked(self, checked):
        pass

    def test_extended_fixture(self, checked):
        pass

class TestCase(unittest.TestCase):
    def test_in_a_subtest(self):
        with self.subTest():
            test_unproved(fleet.__wrapped__())
"""

ON_IMPORT = """
import test_fleet

test_fleet.test_unproved(test_fleet.fleet.__wrapped__())

def test_during_the_import():
    pass
"""


@pytest.mark.long
def test_a_test_with_an_unproved_result_runs_to_its_end_and_is_skipped(tmp_path):
    (tmp_path / "test_fleet.py").write_text(TESTS)
    (tmp_path / "test_import.py").write_text(ON_IMPORT)
    output = subprocess.run(
        [sys.executable, "-m", "pytest", "-v", "-rs", "-p", "pyswarm.testing.plugin"],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    ).stdout
    assert dict(re.findall(r"::test_(\S+) ([A-Z]+)", output)) == {
        "unproved": "SKIPPED",
        "unproved_again": "SKIPPED",
        "in_a_fixture": "SKIPPED",
        "in_a_shared_fixture": "SKIPPED",
        "in_a_fixture_by_name": "SKIPPED",
        "in_a_teardown": "SKIPPED",
        "all_warnings_ignored": "SKIPPED",
        "during_the_import": "SKIPPED",
        "proved": "PASSED",
        "later_failure": "FAILED",
        "accepted": "PASSED",
        "refused": "FAILED",
        "accepts_shared_results": "PASSED",
        "after_another_test_accepted": "SKIPPED",
        "refuses_a_shared_result": "FAILED",
        "accepted_by_its_fixture": "PASSED",
        "nested[new-1]": "SKIPPED",
        "nested[new-2]": "SKIPPED",
        "nested[cached-1]": "SKIPPED",
        "nested[cached-2]": "SKIPPED",
        "overridden_fixture": "PASSED",
        "extended_fixture": "SKIPPED",
        "in_a_subtest": "SKIPPED",
    }
    assert "SKIPPED [1] test_fleet.py:21: unproved placement assertion" in output
    assert "test_fleet.py:22: UnprovedWarning: unproved placement assertion" in output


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
