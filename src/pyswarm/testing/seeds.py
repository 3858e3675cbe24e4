"""The ``swarm_faults`` marker, which runs a test once for each of several seeds.

Each ``LocalSwarm`` that a marked test creates runs in virtual time with the test's seed, and has
random faults during ``advance``. pytest loads these hooks through :mod:`pyswarm.testing.plugin`.
"""

from __future__ import annotations

import inspect
import os
import shlex
from collections.abc import Generator
from functools import partial

import pytest

MARKER = "swarm_faults"
SEED = "swarm_seed"  # the name of the parameter, which a test may take as an argument
SEEDS = 10


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that choose the seeds."""
    group = parser.getgroup("pyswarm")
    group.addoption("--swarm-seed", type=int, help=f"run {MARKER} tests with only this seed")
    group.addoption("--swarm-seeds", type=int, help=f"run {MARKER} tests with this many seeds")


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line(
        "markers",
        f"{MARKER}(seeds={SEEDS}): run the test once for each seed, with its LocalSwarm in virtual "
        "time and under random faults",
    )


def _number_of_seeds(seeds: int = SEEDS) -> int:
    if type(seeds) is not int or seeds < 1:
        raise TypeError(f"the number of seeds must be a positive integer, not {seeds!r}")
    return seeds


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrize a marked test with its seeds."""
    marker = metafunc.definition.get_closest_marker(MARKER)
    if marker is None:
        return
    only, number = (metafunc.config.getoption(name) for name in ("swarm_seed", "swarm_seeds"))
    try:
        usual = _number_of_seeds(*marker.args, **marker.kwargs)
        seeds = range(usual if number is None else _number_of_seeds(number))
    except TypeError as error:
        pytest.fail(f"{MARKER}(seeds=N) on {metafunc.definition.name}: {error}", pytrace=False)
    if SEED not in metafunc.fixturenames:
        metafunc.fixturenames.append(SEED)
    metafunc.parametrize(SEED, seeds if only is None else [only], ids="seed{}".format)


def _seed_of(item: pytest.Item) -> int | None:
    if item.get_closest_marker(MARKER) is None or not hasattr(item, "callspec"):
        return None
    return int(item.callspec.params[SEED])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Give the seed to the test's swarms, and fail a test that never met a fault."""
    seed = _seed_of(item)
    if seed is None:
        return (yield)
    from pyswarm.testing.local import seeded_run

    with seeded_run(seed) as run:
        yield
    if not run.had_faults:
        pytest.fail(
            f"this test is marked {MARKER} but had no faults: they happen only during "
            "`await swarm.advance(…)`",
            pytrace=False,
        )
    return None


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a marked ``async def`` test under trio, unless another plugin has run it."""
    test = pyfuncitem.obj
    if _seed_of(pyfuncitem) is None or not inspect.iscoroutinefunction(test):
        return None
    import trio

    given = pyfuncitem.funcargs
    names = [name for name in inspect.signature(test).parameters if name in given]
    trio.run(partial(test, **{name: given[name] for name in names}))
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the command that replays a failure to its report."""
    report = yield
    seed = _seed_of(item)
    if seed is not None and report.failed:
        path = os.path.relpath(item.path, item.config.invocation_params.dir)
        test = shlex.quote(f"{path}::{item.nodeid.partition('::')[2]}")
        report.sections.append(("replay this failure", f"pytest {test} --swarm-seed={seed}"))
    return report
