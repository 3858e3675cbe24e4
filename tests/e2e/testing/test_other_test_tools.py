"""The pytest plug-in together with unittest, Django and timeouts."""

import asyncio
import os
import re
import signal
import subprocess
import sys
import time

import pytest
import trio

from pyswarm._io.virtual import virtual_clock
from pyswarm.blocking import Block
from pyswarm.testing import LocalSwarm, VirtualEventLoop

pytestmark = pytest.mark.computes

CASES = """
import unittest

import django, django.conf, django.test, pytest
from asgiref.sync import sync_to_async

from pyswarm.blocking import Block
from pyswarm.testing import LocalSwarm

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
django.conf.settings.configure(DATABASES={"default": database})
django.setup()

class TestPlain(unittest.TestCase):
    @pytest.fixture(autouse=True)
    def check_seed(self, swarm_seed):
        assert self.id().endswith(f"[seed{swarm_seed}]")

    def setUp(self):
        self.swarm = self.enterContext(Block(LocalSwarm(1, 0)))

    @pytest.mark.swarm_faults(seeds=2)
    def test_seed(self):
        self.swarm.advance(1)
        self.assertIn("seed0", self.id())

class TestDjango(TestPlain, django.test.TestCase):
    pass

def execute(sql):
    django.db.connection.cursor().execute(sql)

class TestTransaction(django.test.TestCase):
    @classmethod
    def setUpTestData(cls):
        execute("CREATE TABLE t (x UNIQUE)")

    @pytest.mark.swarm_faults(seeds=2)
    async def test_async(self):
        async with LocalSwarm(1, 0) as swarm:
            await sync_to_async(execute)("INSERT INTO t VALUES (1)")
            await swarm.advance(1)

@pytest.mark.swarm_faults(seeds=1)
class TestOther(unittest.IsolatedAsyncioTestCase):
    async def test_async(self):
        async with LocalSwarm(1, 0) as swarm:
            await swarm.advance(1)

    def test_no_faults(self):
        pass

    @unittest.skip("later")
    def test_skipped(self):
        pass

    @pytest.mark.swarm_faults(seeds=0)
    def test_invalid(self):
        pass

@pytest.mark.parametrize("n", [pytest.param(1, marks=pytest.mark.swarm_faults)])
def test_late(n):
    pass
"""


def run_pytest(directory, *arguments):
    """Return the outcome of each test, and the whole output."""
    command = [sys.executable, "-m", "pytest", "-v", "--assert=plain", "--tb=short", *arguments]
    env = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    env["PYTEST_PLUGINS"] = "pyswarm.testing.plugin"
    text = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True).stdout
    return re.findall(r"(?m)^test_it.py::(\S+) .*?(PASSED|FAILED|SKIPPED|ERROR)", text), text


@pytest.mark.long
def test_a_marked_method_of_a_test_case_runs_once_for_each_seed(tmp_path):
    pytest.importorskip("django")
    (tmp_path / "test_it.py").write_text(CASES)
    outcomes, text = run_pytest(tmp_path)
    assert outcomes == [
        ("TestPlain::test_seed[seed0]", "PASSED"),
        ("TestPlain::test_seed[seed1]", "FAILED"),
        ("TestDjango::test_seed[seed0]", "PASSED"),
        ("TestDjango::test_seed[seed1]", "FAILED"),
        ("TestTransaction::test_async[seed0]", "PASSED"),
        ("TestTransaction::test_async[seed1]", "PASSED"),
        ("TestOther::test_async[seed0]", "PASSED"),
        ("TestOther::test_invalid", "FAILED"),
        ("TestOther::test_no_faults[seed0]", "FAILED"),
        ("TestOther::test_skipped[seed0]", "SKIPPED"),
        ("test_late[1]", "FAILED"),
    ], text
    for reason in "not found", "had no faults", "a positive integer", "has no seed", "with seed 1":
        assert reason in text
    replay = re.search(r"pytest '(\S+Django\S+)' (--swarm-seed=1)", text).groups()
    assert run_pytest(tmp_path, *replay)[0] == [outcomes[3]]


@pytest.fixture
def timeout_handler():
    """Handle SIGALRM as pytest-timeout does."""

    def handler(*_):
        pytest.fail("Timeout")

    previous = signal.signal(signal.SIGALRM, handler)
    yield
    assert signal.signal(signal.SIGALRM, previous) is handler


@pytest.mark.parametrize("library", [trio, asyncio], ids=["trio", "asyncio"])
def test_a_timeout_inside_the_scheduler_ends_the_swarm(timeout_handler, monkeypatch, library):
    def shuffle(self, tasks):
        monkeypatch.undo()
        signal.raise_signal(signal.SIGALRM)

    async def main():
        async with LocalSwarm(1, 0, virtual_time=True):
            monkeypatch.setattr(virtual_clock._TaskOrder, "shuffle", shuffle)
            await library.sleep(60)
            raise AssertionError("the timeout has not cancelled the test")

    with pytest.raises(pytest.fail.Exception, match="Timeout"):
        if library is trio:
            trio.run(main)
        else:
            with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
                runner.run(main())
    assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)
    trio.run(trio.sleep, 0)


async def test_a_timeout_also_ends_a_test_that_never_awaits(timeout_handler, monkeypatch):
    monkeypatch.setattr(virtual_clock, "TIMEOUT_GRACE_S", 0.05)
    with pytest.raises(pytest.fail.Exception, match="Timeout"):
        async with LocalSwarm(1, 0, virtual_time=True):
            deadline = time.process_time() + 10
            signal.raise_signal(signal.SIGALRM)
            while time.process_time() < deadline:
                pass
    assert time.process_time() < deadline


async def test_another_thread_can_start_trio_during_virtual_time():
    async def answer():
        return 42

    async with virtual_clock.open_virtual_clock(seed=1, epoch=0):
        assert await trio.to_thread.run_sync(trio.run, answer) == 42


def test_a_timeout_that_arrives_with_the_turn_of_a_blocking_test_is_raised(timeout_handler):
    async def alarm():
        # A signal for the node's thread does not interrupt the test's wait for its turn.
        signal.raise_signal(signal.SIGALRM)

    with Block(LocalSwarm(1, 0, virtual_time=True)) as swarm:
        with pytest.raises(pytest.fail.Exception, match="Timeout"):
            swarm._loop.call(alarm)
        swarm.advance(1)


REWRITING = """
def test_rewriting():
    from pyswarm.model import specs
    from pyswarm.testing import executors

    assert "@pytest_ar" in vars(executors) and "@pytest_ar" not in vars(specs)
"""
OLD_PLUGGY = """
import pytest

pytest.hookimpl = lambda function=None, hookwrapper=False: function
"""
MIXED_TESTS = """
import pytest

def test_unrelated(): pass

def test_fixture(assert_placed): pass

@pytest.mark.swarm_faults
def test_marked(): pass
"""


@pytest.mark.long
def test_only_assertions_about_the_users_code_are_rewritten(tmp_path):
    (tmp_path / "early.py").write_text("import pytest; pytest.register_assert_rewrite('pyswarm')")
    (tmp_path / "test_it.py").write_text(REWRITING)
    outcomes, text = run_pytest(tmp_path, "--assert=rewrite", "-p", "early")
    assert outcomes == [("test_rewriting", "PASSED")], text


@pytest.mark.long
def test_an_old_pluggy_fails_only_the_tests_that_need_the_plugin(tmp_path):
    (tmp_path / "early.py").write_text(OLD_PLUGGY)
    (tmp_path / "test_it.py").write_text(MIXED_TESTS)
    outcomes, text = run_pytest(tmp_path, "-p", "early")
    assert [outcome for _, outcome in outcomes] == ["PASSED", "ERROR", "ERROR"], text
    assert "pluggy 1.2 or later" in text
