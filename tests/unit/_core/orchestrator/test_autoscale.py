"""Autoscaling: how a rule's result is applied, and the results of the CPU rule."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm._core.orchestrator.autoscale import REASON_MAX, Load, ScalingLimits, by_cpu, load_of
from pyswarm.errors import InvalidArgument
from pyswarm.model import Service, service_spec

WEB = Service("web", service_spec("web", image="web", replicas=4, limit_cpu=0.5))


def load(share: float | None, running: int = 4) -> Load:
    return Load(WEB, 4, running, cpu_share=share)


@pytest.mark.parametrize(
    ("share", "running", "expected"),
    [
        (None, 4, None),
        (0.7, 4, None),
        (0.76, 4, None),  # near enough
        (1.0, 4, (6, "tasks use 100% of their CPU, 70% is the target")),
        (0.2, 4, (2, "tasks use 20% of their CPU, 70% is the target")),
        (0.0, 4, (0, "tasks use 0% of their CPU, 70% is the target")),
        (1.0, 3, None),  # the fourth task is still starting
    ],
)
def test_cpu_rule_computes_the_desired_replicas(
    share: float | None, running: int, expected: object
) -> None:
    assert by_cpu()(load(share, running)) == expected


def test_cpu_share_is_relative_to_the_task_allowance() -> None:
    found = load_of(WEB, {"a": 0.5, "b": 0.25}, {"a": 10, "b": 30}, 2)
    assert (found.cpu, found.cpu_share, found.memory) == (0.375, 0.75, 20)
    spec = service_spec("web", image="web", replicas=4)
    assert load_of(attrs.evolve(WEB, spec=spec), {"a": 0.5}, {}, 2).cpu_share == 0.5


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (4, None),
        (None, None),
        (6, (6, "the rule returned 6")),
        (5.2, (6, "the rule returned 6")),
        ((7, "900 wait"), (7, "900 wait")),
        ((99, "900 wait"), (8, "900 wait, and max is 8")),
        (0, (2, "the rule returned 0, and min is 2")),
        (10**400, (8, f"the rule returned {10**400}, and max is 8"[:REASON_MAX])),
    ],
)
def test_rule_result_is_clamped_and_rate_limited(answer: object, expected: object) -> None:
    limits = ScalingLimits(2, 8, 60.0)
    assert limits.choose(load(None), answer, 60.0) == expected
    assert limits.choose(load(None), answer, 59.0) is None


@pytest.mark.parametrize("answer", ["many", True, float("nan"), float("inf"), (1, 2, 3), [4]])
def test_non_numeric_rule_result_is_rejected(answer: Any) -> None:
    with pytest.raises(InvalidArgument, match="the scaling rule returned"):
        ScalingLimits(2, 8, 60.0).choose(load(None), answer, 60.0)


@pytest.mark.parametrize(("low", "high"), [(5, 4), (-1, 4), (1, True), (1, 2.5), ("1", 4)])
def test_invalid_limits_are_rejected(low: Any, high: Any) -> None:
    with pytest.raises(InvalidArgument):
        ScalingLimits(low, high, 60.0)


@pytest.mark.parametrize("target", [0, 70, "0.7"])
def test_the_target_must_be_a_fraction(target) -> None:
    with pytest.raises(InvalidArgument):
        by_cpu(target)


def test_a_service_without_measurements_is_only_brought_within_its_limits() -> None:
    load = load_of(Service("web", service_spec("web", image="app")), {}, {}, 1)
    assert (load.cpu, load.cpu_share, load.memory, by_cpu(1)(load)) == (None,) * 4
    assert ScalingLimits(0, 0, 0).choose(load, None, 0)[0] == 0
