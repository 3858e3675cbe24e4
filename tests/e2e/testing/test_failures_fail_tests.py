"""What the pytest plug-in does with failing user code, and with faults that a test leaves out."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys

import pytest

from pyswarm.scheduler import plan
from pyswarm.testing import LocalSwarm
from pyswarm.testing.placement import assert_pending, assert_placed, fleet, node, service

pytestmark = pytest.mark.computes

TESTS = """
import time, pytest

def bill(lease):
    assert False, "two owners"

@pytest.mark.swarm_faults(seeds=1)
def test_under_faults(blocking_swarm):
    swarm = blocking_swarm(managers=1, workers=0)
    swarm.run_on_managers(lambda cluster: cluster.singleton("billing", bill))
    swarm.advance(3)

def test_in_real_time(blocking_swarm):
    singleton = blocking_swarm(managers=1, workers=0).managers[0].singleton("b", bill).start()
    while not singleton.failures:
        time.sleep(0.01)
"""

MISSPELT = """
import pytest

@pytest.mark.swarm_faults(without=["pauses"])
def test_misspelt():
    pass
"""


@pytest.mark.long
def test_an_assertion_fails_a_test_with_a_fixture_and_a_misspelt_fault_is_refused(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    (tmp_path / "test_misspelt.py").write_text(MISSPELT)
    options = ["-p", "pyswarm.testing.plugin", "--continue-on-collection-errors", "--tb=short"]
    output = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    ).stdout
    assert "2 failed, 1 error" in output, output
    assert output.count("\nE   This assertion failed in a callback on node-1") == 2
    assert "without names 'pauses', but the faults are crash, restart, pause" in output


def faults_in(swarm):
    pattern = r"\d (crash|stop|pause|partition|disk full|kill task|join|lost messages|stalled) "
    return set(re.findall(pattern, "\n".join(swarm.timeline)))


@pytest.mark.swarm_faults(seeds=1, without=["pause", "partition", "network", "disk", "join"])
async def test_faults_that_are_left_out_never_happen():
    async with LocalSwarm(3, 0) as swarm:
        await swarm.advance(40)
        assert faults_in(swarm) == {"crash", "stop"}


@pytest.mark.swarm_faults(seeds=1, loop="asyncio", without="pause")
async def test_a_command_singleton_holds_its_lock_without_a_process(caplog):
    singletons = []

    async def application(cluster):
        async with cluster.singleton("beat", command=["celery", "beat"]) as singleton:
            singletons.append(singleton)
            await asyncio.Event().wait()

    async with LocalSwarm(3, 0) as swarm:
        await swarm.run_on_managers(application)
        await swarm.advance(10)
        await swarm.advance(15, faults=False)
        assert sum(singleton.is_active for singleton in singletons) == 1
    assert "singleton.simulated" in caplog.text and "command=celery" in caplog.text


class Cheapest:
    name = "cheapest"

    def score(self, node, group):
        return float(node.lables["price"])


NODES, WEB = [node("a"), node("b")], service("web", replicas=2)


@pytest.mark.parametrize("make", [fleet, plan])
def test_an_exception_of_a_strategy_fails_a_placement_test(make):
    with pytest.raises(AttributeError, match="lables") as caught:
        assert_placed(make(NODES, [WEB], strategy=Cheapest()), "web", 2)
    assert caught.traceback[-1].name == "score"
    assert "The strategy cheapest raised this" in caught.value.__notes__[0]


def test_an_exception_of_a_strategy_is_raised_by_the_queries_of_a_fleet():
    with pytest.raises(AttributeError, match="lables"):
        fleet(NODES, [WEB], strategy=Cheapest()).assert_survives()


def test_an_exception_of_a_filter_rejects_the_node_and_is_logged(caplog):
    def in_zone(node, group):
        return node.labels["zone"] == "a"

    assert_pending(fleet(NODES, [WEB], filters=[in_zone]), "web", 2, because="KeyError")
    assert "in in_zone" in caplog.text and "KeyError" in caplog.text


def test_a_failed_assertion_of_a_filter_fails_a_placement_test():
    def in_zone(node, group):
        assert "zone" in node.labels, "no zone"

    with pytest.raises(AssertionError, match="no zone"):
        assert_pending(fleet(NODES, [WEB], filters=[in_zone]), "web", 2)
