"""Shared test setup: async tests, the flag that rewrites golden files, and profiles.

Each ``async def test_...`` runs in its own trio loop. A test that hangs is cancelled after
:data:`ASYNC_TEST_SECONDS_MAX`, so that the run ends and the summary names it.

Tests that read a golden file take the ``rewrite`` fixture. With ``pytest --rewrite`` they write
their result to the file instead of comparing it. Review the diff before you commit it.
"""

from __future__ import annotations

import gc
import inspect
import os
import signal
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from tempfile import gettempdir

import pytest
import trio
from hypothesis import HealthCheck, settings
from trio.testing import MockClock

pytest.register_assert_rewrite("support")  # so that a helper's failed assertion shows its values

from support.collection import QUICK, FastCollection  # noqa: E402
from support.phases import FILES_SHOWN, FileTimes, Phases  # noqa: E402

# Tests start hundreds of interpreters, and each would compile the package anew.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
# Tasks use the host's network, as on most computers. `test_networks_hosts.py` covers overlays.
# Set the variable to "" to run the tests with the default of a node that runs as root.
os.environ.setdefault("PYSWARM_HOST_NETWORK", "1")

# At the default of 700 allocations, garbage collections take up to a fifth of the tests' CPU time.
gc.set_threshold(50_000)

LONG = pytest.mark.long

ASYNC_TEST_SECONDS_MAX = 600  # only catches hangs: far longer than any test on a busy machine

# `derandomize` draws the same examples in every run, so that everyone can reproduce a failure.
settings.register_profile(
    "normal",
    deadline=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.too_slow],
)
# `pytest --hypothesis-profile=search` draws others in every run; `campaigns/search.py` uses it.
settings.register_profile("search", parent=settings.get_profile("normal"), derandomize=False)
settings.load_profile("normal")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="write golden outputs anew instead of comparing"
    )
    parser.addoption(
        "--slowest-files", type=int, default=FILES_SHOWN, help="how many files' times to print"
    )


def pytest_configure(config: pytest.Config) -> None:
    if os.getpid() == 1:
        continue_below_a_reaper()
    config.addinivalue_line(
        "markers",
        "seeds(name, range, others=pytest.mark.long): parametrize with these seeds, or as many "
        "others by --hypothesis-seed; all but the first get the marker `others`",
    )
    config.addinivalue_line(
        "markers", "virtual_time: trio's clock advances only when all tasks wait"
    )
    config.addinivalue_line("markers", "long: left out by `pytest` without arguments")
    config.addinivalue_line("markers", "alone: needs two cores, so `.ci/run` runs nothing else")
    config.addinivalue_line("markers", "release: long, and left to `.ci/run release`")
    config.addinivalue_line(
        "markers", "computes: keeps a core busy, so it never runs beside tests in real time"
    )
    config.addinivalue_line("markers", "real_time: a synchronous test that waits for a real clock")
    config.pluginmanager.register(FastCollection(config))
    config.pluginmanager.register(Phases(config))
    config.pluginmanager.register(FileTimes(config.getoption("--slowest-files")))
    is_whole_run = config.args_source is pytest.Config.ArgsSource.TESTPATHS
    if is_whole_run and not config.option.markexpr:
        config.option.markexpr = QUICK
    forget_docker_settings()


def continue_below_a_reaper() -> None:
    """Return in a child process, and stay behind to reap orphans until it ends. PID 1 inherits the
    descendants of every node that a test kills, and as zombies they would seem to be alive."""
    if (child := os.fork()) == 0:
        return
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the terminal sends it to the child too
    signal.signal(signal.SIGTERM, lambda *_: os.kill(child, signal.SIGTERM))
    while (ended := os.wait())[0] != child:
        pass
    code = os.waitstatus_to_exitcode(ended[1])
    os._exit(code if code >= 0 else 128 - code)


def forget_docker_settings() -> None:
    """Hide the user's settings from Docker's clients. Their configuration directory does not
    exist, so it needs no clean-up."""
    for name in [name for name in os.environ if name.startswith("DOCKER_")]:
        del os.environ[name]
    os.environ["DOCKER_CONFIG"] = str(Path(gettempdir(), f"no-docker-settings-{os.getpid()}"))


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("release"):
        item.add_marker(LONG)


def run_seed(config: pytest.Config) -> int:
    """Return the value of ``--hypothesis-seed``, or 0 without it."""
    return int(config.getoption("hypothesis_seed") or 0)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Seed the order in which trio runs its tasks, which is otherwise random even in virtual time.
    Importing Hypothesis makes that order depend only on this generator."""
    trio._core._run._r.seed(run_seed(item.config))


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """``--hypothesis-seed=N`` gives simulations other seeds, too: the N-th range of that size."""
    turn = run_seed(metafunc.config)
    for mark in metafunc.definition.iter_markers("seeds"):
        name, usual = mark.args
        moved = turn * usual.stop
        first, *others = range(usual.start + moved, usual.stop + moved, usual.step)
        marks = mark.kwargs.get("others", LONG)
        metafunc.parametrize(name, [first, *(pytest.param(one, marks=marks) for one in others)])


@pytest.fixture(autouse=True)
def leaves_no_thread() -> Iterator[None]:
    """Fail a test that leaves one of pyswarm's threads running."""
    before = threading.enumerate()
    yield
    for thread in threading.enumerate():
        # The first reports its program's end before it has collected the reaper. The second is left
        # behind if a call is slow, and ends with that call.
        if thread.name in ("pyswarm reaper", "pyswarm files") and thread not in before:
            thread.join(5)
    new = [one.name for one in threading.enumerate() if one not in before]
    # A node that several tests share starts its upkeep thread during any one of them.
    assert [name for name in new if name.startswith("pyswarm") and name != "pyswarm upkeep"] == []


@pytest.fixture(autouse=True, scope="module")
def leaves_no_upkeep_thread() -> Iterator[None]:
    """Check for that thread once the nodes that a module's tests share have stopped."""
    before = threading.enumerate()
    yield
    for thread in threading.enumerate():
        if thread.name == "pyswarm upkeep" and thread not in before:
            thread.join(30)  # a node does not wait for a check that is in progress
            assert not thread.is_alive()


@pytest.fixture
def default_sigint() -> Iterator[None]:
    """Let SIGINT raise ``KeyboardInterrupt``. A shell's background job would ignore it."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Return whether golden files should be rewritten."""
    return bool(request.config.getoption("--rewrite"))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a coroutine test under trio, unless anyio's plug-in has chosen a loop for it."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test) or "anyio_backend" in pyfuncitem.funcargs:
        return None
    names = inspect.signature(test).parameters
    arguments = {name: pyfuncitem.funcargs[name] for name in names}

    async def guarded() -> None:
        with trio.move_on_after(ASYNC_TEST_SECONDS_MAX) as scope:
            await test(**arguments)
        if scope.cancelled_caught:
            pytest.fail(f"did not end within {ASYNC_TEST_SECONDS_MAX} s")

    is_virtual = pyfuncitem.get_closest_marker("virtual_time") is not None
    trio.run(guarded, clock=MockClock(autojump_threshold=0) if is_virtual else None)
    return True
