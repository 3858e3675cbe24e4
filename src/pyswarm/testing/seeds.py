"""The ``swarm_faults`` marker, which runs a test once for each of several seeds.

Each ``LocalSwarm`` that a marked test creates runs in virtual time with the test's seed, and has
random faults during ``advance``. An ``async def`` test runs under trio or in a
``VirtualEventLoop``, also if pytest-asyncio or anyio's plugin would run it in a real asyncio loop.
pytest loads these hooks through :mod:`pyswarm.testing.plugin`.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import re
import shlex
import sys
import unittest
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

import pytest

from pyswarm._base.arguments import as_tuple
from pyswarm._base.signatures import read_signature
from pyswarm.testing.failure_reports import adding_to
from pyswarm.testing.placement_reports import PlacementReports
from pyswarm.testing.virtual.history import History, collecting

if TYPE_CHECKING:
    from pyswarm.testing.local import LocalSwarm, SeededRun

MARKER = "swarm_faults"
SEED = "swarm_seed"  # the name of the parameter, which a test may take as an argument
SEEDS = 10
FAULTS = ("crash", "restart", "pause", "partition", "network", "disk", "task", "join")

_AsyncTest = Callable[..., Coroutine[Any, Any, object]]
_Collected = pytest.Item | pytest.Collector
_ASYNC_TEST = pytest.StashKey[_AsyncTest]()
_RUN: pytest.StashKey[SeededRun] = pytest.StashKey()
_SEEDED_NAME = re.compile(r".+\[seed(-?\d+)\]")  # the name of a TestCase's method for one seed
_HISTORIES = pytest.StashKey[list[History]]()
FIXTURE_SWARMS: pytest.StashKey[list[tuple[LocalSwarm, Callable[[], object]]]] = pytest.StashKey()
"""The swarms of the fixture ``blocking_swarm``, each with the function that stops it."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that choose the seeds."""
    group = parser.getgroup("pyswarm")
    group.addoption("--swarm-seed", type=int, help=f"run {MARKER} tests with only this seed")
    group.addoption("--swarm-seeds", type=int, help=f"run {MARKER} tests with this many seeds")


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, and the reports of placement tests."""
    if not config.pluginmanager.has_plugin(name := "pyswarm-placement"):
        config.pluginmanager.register(PlacementReports(), name)
    config.addinivalue_line(
        "markers",
        f"{MARKER}(seeds={SEEDS}, loop=None, without=()): run the test once for each seed, with "
        'its LocalSwarm in virtual time and under random faults; loop is "asyncio" or "trio", and '
        f"without leaves out any of the faults {', '.join(FAULTS)}",
    )


def _marker_arguments(
    seeds: int = SEEDS, loop: str | None = None, *, without: str | Iterable[str] = ()
) -> tuple[int, str | None, frozenset[str]]:
    if loop not in (None, "asyncio", "trio"):
        raise TypeError(f'loop must be "asyncio" or "trio", not {loop!r}')
    names = as_tuple(without)
    if unknown := [name for name in names if name not in FAULTS]:
        raise TypeError(f"without names {unknown[0]!r}, but the faults are {', '.join(FAULTS)}")
    if len(set(names)) == len(FAULTS):
        raise TypeError("without leaves no fault; use LocalSwarm(virtual_time=True) instead")
    return _number_of_seeds(seeds), loop, frozenset(names)


def _number_of_seeds(seeds: int) -> int:
    if type(seeds) is not int or seeds < 1:
        raise TypeError(f"the number of seeds must be a positive integer, not {seeds!r}")
    return seeds


def _seeds_and_loop(test: pytest.Function) -> tuple[Iterable[int], str | None]:
    """Return the seeds and the loop of a marked test, or fail it if its marker is invalid."""
    marker = test.get_closest_marker(MARKER)
    assert marker is not None
    only_seed, count = (test.config.getoption(name) for name in ("swarm_seed", "swarm_seeds"))
    try:
        default_count, loop, _ = _marker_arguments(*marker.args, **marker.kwargs)
        if loop is not None and not inspect.iscoroutinefunction(test.function):
            raise TypeError("loop applies only to an `async def` test")
        seeds = range(default_count if count is None else _number_of_seeds(count))
    except TypeError as error:
        pytest.fail(f"{MARKER}(seeds=N, loop=…, without=…) on {test.name}: {error}", pytrace=False)
    return seeds if only_seed is None else [only_seed], loop


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrize a marked test with its seeds."""
    if metafunc.definition.get_closest_marker(MARKER) is None:
        return
    seeds, _ = _seeds_and_loop(metafunc.definition)
    if SEED not in metafunc.fixturenames:
        metafunc.fixturenames.append(SEED)
    metafunc.parametrize(SEED, seeds, ids="seed{}".format)


@pytest.hookimpl(wrapper=True, specname="pytest_make_collect_report")
def pytest_make_collect_report_with_seeds(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Repeat the marked tests of a ``unittest.TestCase``, which pytest does not parametrize."""
    report = yield
    if isinstance(collector, pytest.Class) and issubclass(collector.obj, unittest.TestCase):
        # A class inherits the methods that were added to its bases.
        tests = [
            test
            for test in report.result
            if not (_SEEDED_NAME.fullmatch(test.name) and test.get_closest_marker(MARKER))
        ]
        report.result = [one for test in tests for one in _for_each_seed(collector, test)]
    return report


def _for_each_seed(case: pytest.Class, test: _Collected) -> list[_Collected]:
    """Give a ``TestCase`` a method for each seed of a test, since it runs its tests by name."""
    if not isinstance(test, pytest.Function) or test.get_closest_marker(MARKER) is None:
        return [test]
    try:
        seeds, loop = _seeds_and_loop(test)
    except pytest.fail.Exception:
        return [test]  # it fails with this error when it runs
    method = getattr(case.obj, test.name)

    @wraps(method)
    def in_virtual_loop(self: unittest.TestCase) -> None:
        with _sharing_django_connections(self):
            _run_test(loop or "asyncio", partial(method, self))

    names = [f"{test.name}[seed{seed}]" for seed in seeds]
    for name in names:
        setattr(case.obj, name, in_virtual_loop if inspect.iscoroutinefunction(method) else method)
    return [type(test).from_parent(case, name=name) for name in names]


@contextmanager
def _sharing_django_connections(case: unittest.TestCase) -> Iterator[None]:
    """Keep the queries of an async Django test inside the test's transaction.

    Django would run them in this thread, which now runs the virtual loop. The thread of
    ``sync_to_async`` therefore borrows this thread's connections, as Django's live server does.
    """
    django_test = sys.modules.get("django.test")
    if django_test is None or not isinstance(case, django_test.SimpleTestCase):
        yield
        return
    connections = sys.modules["django.db"].connections

    def replace(replacements: list[Any]) -> list[Any]:
        replaced = list(connections.all())
        for connection in replacements:
            connections[connection.alias] = connection
        return replaced

    replace_in_thread = sys.modules["asgiref.sync"].sync_to_async(replace)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner, ExitStack() as stack:
        for connection in connections.all():
            connection.inc_thread_sharing()
            stack.callback(connection.dec_thread_sharing)
        previous = runner.run(replace_in_thread(connections.all()))
        stack.callback(lambda: runner.run(replace_in_thread(previous)))
        yield


@pytest.fixture
def swarm_seed(request: pytest.FixtureRequest) -> int:
    """The seed of a test that is marked ``swarm_faults``."""
    # Only a TestCase gets its seed here. Other tests have a parameter that overrides the fixture.
    if (seed := _seed_of(request.node)) is None:
        pytest.fail(f"{SEED} is available only in a test that is marked {MARKER}", pytrace=False)
    return seed


def _seed_of(item: pytest.Item) -> int | None:
    if item.get_closest_marker(MARKER) is None:
        return None
    if hasattr(item, "callspec") and SEED in item.callspec.params:
        return int(item.callspec.params[SEED])
    return int(match[1]) if (match := _SEEDED_NAME.fullmatch(item.name)) else None


@contextmanager
def creating_swarms(item: pytest.Item) -> Iterator[None]:
    """Give the swarms that are created in the block the seed of a marked test, and keep their
    histories for the test's report."""
    seeded: AbstractContextManager[None] = nullcontext()
    if (seed := _seed_of(item)) is not None:
        from pyswarm.testing.local import SeededRun, seeded_run

        marker = item.get_closest_marker(MARKER)
        assert marker is not None
        *_, without = _marker_arguments(*marker.args, **marker.kwargs)
        seeded = seeded_run(item.stash.setdefault(_RUN, SeededRun(seed, without)))
    with seeded, collecting(item.stash.setdefault(_HISTORIES, [])):
        yield


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Give the seed to the test's swarms, and fail a test that never met a fault."""
    is_marked = _seed_of(item) is not None
    if not is_marked and isinstance(item, pytest.Function) and item.get_closest_marker(MARKER):
        _seeds_and_loop(item)
        pytest.fail(
            f"this test is marked {MARKER} but has no seed, because the marker was added after its "
            "collection: put the marker on the function, its class or its module",
            pytrace=False,
        )
    if is_marked and isinstance(item, pytest.Function) and inspect.iscoroutinefunction(item.obj):
        item.stash[_ASYNC_TEST] = item.obj  # before pytest-asyncio wraps it
    try:
        with creating_swarms(item):
            yield
    finally:
        for swarm, close in item.stash.get(FIXTURE_SWARMS, []):
            if swarm._assertion is not None:
                close()  # raises it as a failure of the test, and not as an error of its teardown
    if is_marked and not item.stash[_RUN].had_faults:
        pytest.fail(
            f"this test is marked {MARKER} but had no faults: they happen only during "
            "`swarm.advance(…)`",
            pytrace=False,
        )


def _chosen_loop(item: pytest.Function, test: _AsyncTest) -> str | None:
    """Return the loop in which this plugin must run a marked test, ahead of all other plugins."""
    from pyswarm.runner.functions import uses_trio

    marker = item.get_closest_marker(MARKER)
    assert marker is not None
    _, loop, _ = _marker_arguments(*marker.args, **marker.kwargs)
    backend = item.funcargs.get("anyio_backend")
    if isinstance(backend, tuple):  # a name with options
        backend = backend[0]
    if item.get_closest_marker("asyncio") is not None and item.obj is not test:
        return loop or ("trio" if uses_trio(test) else "asyncio")  # auto mode claims every test
    if backend == "asyncio":
        return loop or "asyncio"
    return None if loop == "trio" else loop  # any plugin's trio loop can run in virtual time


def _run_test(loop: str, test: _AsyncTest, /, **arguments: object) -> object:
    if loop == "trio":
        import trio

        return trio.run(partial(test, **arguments))
    from pyswarm.testing.virtual.event_loop import VirtualEventLoop

    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        return runner.run(test(**arguments))


@pytest.hookimpl(wrapper=True, specname="pytest_pyfunc_call")
def pytest_pyfunc_call_in_chosen_loop(
    pyfuncitem: pytest.Function,
) -> Generator[None, object, object]:
    """Present a marked ``async def`` test as a plain function, which other plugins leave alone."""
    test = pyfuncitem.stash.get(_ASYNC_TEST, None)
    if test is None or (loop := _chosen_loop(pyfuncitem, test)) is None:
        return (yield)
    original, pyfuncitem.obj = pyfuncitem.obj, partial(_run_test, loop, test)
    try:
        return (yield)
    finally:
        pyfuncitem.obj = original


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a marked ``async def`` test under trio, unless another plugin has run it."""
    test = pyfuncitem.obj
    if _seed_of(pyfuncitem) is None or not inspect.iscoroutinefunction(test):
        return None
    arguments = pyfuncitem.funcargs
    names = [name for name in read_signature(test).parameters if name in arguments]
    _run_test("trio", test, **{name: arguments[name] for name in names})
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the swarms' timelines, and the command that replays it, to the report of a failure."""
    report = yield
    for history in item.stash.get(_HISTORIES, []) if report.failed else ():
        title = f"timeline of the swarm with seed {history.seed}, in virtual seconds"
        with adding_to(report):
            report.sections.append((title, history.report()))
    if report.when == "teardown":  # pytest keeps its items until the end
        item.stash[_HISTORIES] = []
    seed = _seed_of(item)
    if seed is not None and report.failed:
        with adding_to(report):
            path = os.path.relpath(item.path, item.config.invocation_params.dir)
            test = shlex.quote(f"{path}::{item.nodeid.partition('::')[2]}")
            report.sections.append(("replay this failure", f"pytest {test} --swarm-seed={seed}"))
    return report
