"""Fixtures that pytest finds wherever pyswarm is installed.

``local_swarm`` creates swarms for async tests; ``blocking_swarm`` creates them for
plain tests. Both take the arguments of :class:`~pyswarm.testing.LocalSwarm`, and stop the swarm
when the test ends in any way.

``placement`` is :mod:`pyswarm.testing.placement`, which plans nodes, services and fleets without a
swarm; ``assert_placed``, ``assert_pending`` and ``assert_spread`` are its assertions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from types import ModuleType
from typing import TYPE_CHECKING, Any, cast

import pytest

from pyswarm._base.signatures import read_signature

# pytest loads this module in every project, so an old version must fail only the tests that use it.
if hasattr(pytest, "StashKey") and "wrapper" in read_signature(pytest.hookimpl).parameters:
    from pyswarm.testing.failure_reports import pytest_runtest_makereport_without_secrets
    from pyswarm.testing.seeds import (
        FIXTURE_SWARMS,
        creating_swarms,
        pytest_addoption,
        pytest_configure,
        pytest_generate_tests,
        pytest_make_collect_report_with_seeds,
        pytest_pyfunc_call,
        pytest_pyfunc_call_in_chosen_loop,
        pytest_runtest_call,
        pytest_runtest_makereport,
        swarm_seed,
    )
else:

    def pytest_runtest_setup(item: pytest.Item) -> None:
        """Fail a test that relies on the hooks which this version of pytest cannot load."""
        fixtures = set(getattr(item, "fixturenames", ()))
        if item.get_closest_marker("swarm_faults") or fixtures & {"placement", "blocking_swarm"}:
            message = "pyswarm's plug-in needs pytest 7 and pluggy 1.2 or later; upgrade them"
            pytest.fail(message, pytrace=False)


__all__ = [
    "placement",
    "assert_placed",
    "assert_pending",
    "assert_spread",
    "local_swarm",
    "blocking_swarm",
    "swarm_seed",
    # A conftest.py that imports * from here needs the hooks too.
    "pytest_addoption",
    "pytest_configure",
    "pytest_generate_tests",
    "pytest_make_collect_report_with_seeds",
    "pytest_pyfunc_call",
    "pytest_pyfunc_call_in_chosen_loop",
    "pytest_runtest_call",
    "pytest_runtest_makereport",
    "pytest_runtest_makereport_without_secrets",
]

if TYPE_CHECKING:
    from pyswarm.blocking import Block
    from pyswarm.testing.local import LocalSwarm


@pytest.fixture
def placement() -> ModuleType:
    """``placement.nodes(3, cpus=4)``, ``placement.service("web")``, ``placement.fleet(…)``."""
    from pyswarm.testing import placement

    return placement


@pytest.fixture
def assert_placed(placement: ModuleType) -> Callable[..., None]:
    """``assert_placed(plan, "web", on={"rack": 3})``: fails with the explanation."""
    return cast("Callable[..., None]", placement.assert_placed)


@pytest.fixture
def assert_pending(placement: ModuleType) -> Callable[..., None]:
    """``assert_pending(plan, "web", 2, because="insufficient resources")``."""
    return cast("Callable[..., None]", placement.assert_pending)


@pytest.fixture
def assert_spread(placement: ModuleType) -> Callable[..., None]:
    """``assert_spread(plan, "web", over="rack")``: fails if racks differ by over one task."""
    return cast("Callable[..., None]", placement.assert_spread)


@pytest.fixture
def local_swarm() -> Callable[..., LocalSwarm]:
    """``async with local_swarm(managers=3, workers=2) as swarm: ...``"""
    from pyswarm.testing.local import LocalSwarm

    return LocalSwarm


@pytest.fixture
def blocking_swarm(request: pytest.FixtureRequest) -> Iterator[Callable[..., Block[Any]]]:
    """``swarm = blocking_swarm(managers=1, workers=2)``: the same names, blocking calls.

    Under the ``swarm_faults`` marker it runs in virtual time, even if a fixture creates it.
    """
    from pyswarm.blocking import Block
    from pyswarm.testing.local import LocalSwarm

    with ExitStack() as stack:
        started = request.node.stash.setdefault(FIXTURE_SWARMS, [])
        stack.callback(started.clear)  # pytest keeps its items until the end

        def make(*args: Any, **options: Any) -> Any:
            with creating_swarms(request.node):
                swarm = LocalSwarm(*args, **options)
            started.append((swarm, stack.close))
            return stack.enter_context(Block(swarm))

        yield make
