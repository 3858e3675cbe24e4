"""Autoscaling: how a rule's result is applied, and the results of the CPU rule."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm._core.orchestrator.autoscale import (
    REASON_MAX,
    Load,
    ScalingLimits,
    ScalingPolicy,
    by_cpu,
    load_of,
)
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
        (1.0, 3, None),  # the fourth task will take the excess
    ],
)
def test_cpu_rule_computes_the_desired_replicas(
    share: float | None, running: int, expected: object
) -> None:
    assert by_cpu()(load(share, running)) == expected


# These situations are those that Kubernetes tests in `replica_calculator_test.go`. Each row has the
# target in percent, the replicas, the usage of each running task (None if unknown) and the result.
SITUATIONS = {
    "all tasks are busy": (30, 3, [30, 50, 70], 5),
    "a pending task dampens growth": (30, 3, [50, 70], 4),
    "a task that warms up dampens growth": (30, 3, [None, 50, 70], 4),
    "pending tasks will cover the excess": (30, 3, [40], 3),
    "tasks that warm up will cover the excess": (30, 3, [40, None, None], 3),
    "ended tasks do not dampen growth": (30, 2, [50, 70], 4),
    "all tasks are underused": (50, 5, [10, 30, 50, 25, 25], 3),
    "tasks that are not ready do not prevent a shrink": (50, 5, [10, 30, 50], 2),
    "tasks without a node do not prevent a shrink": (50, 5, [10], 1),
    "usage is within the tolerance": (100, 3, [101, 103, 102], 3),
    "usage is far above the reservation": (100, 4, [400, 950, 300, 700], 24),
    "unmeasured tasks dampen a shrink": (100, 4, [40, 9.5, None, None], 3),
    "no task is measured": (100, 4, [None] * 4, 4),
    "the only measured task is on target": (100, 2, [100, None], 2),
    "an unmeasured task could offset a busy one": (100, 2, [190, None], 2),
    "an unmeasured task could offset a quiet one": (100, 2, [60, None], 2),
    "a pending and an unmeasured task, near the target": (50, 3, [45, None], 3),
    "a pending and an unmeasured task, under heavy load": (50, 3, [200, None], 4),
    "a pending and an unmeasured task, under light load": (50, 4, [10, 10, None], 3),
    "the extra task of an update causes no growth": (50, 2, [10, 10, None], 2),
    # Kubernetes shrinks to 2 here, although the new tasks already take their share of the traffic.
    "tasks that warm up prevent a shrink": (50, 5, [10, 30, 50, None, None], 5),
    # The remaining situations are our own.
    "the extra task of an update is on target too": (70, 2, [75, 75, 75], 2),
    "a missing task does not prevent growth": (70, 10, [100] * 9, 13),
    "an exact multiple of the target is not rounded up": (10, 1, [30.000000000001], 3),
}


@pytest.mark.parametrize("situation", SITUATIONS)
def test_unknown_usage_counts_against_a_change(situation):
    target, replicas, usages, expected = SITUATIONS[situation]
    service = Service("web", service_spec("web", image="web", replicas=replicas))
    cpu = {str(index): used / 100 for index, used in enumerate(usages) if used is not None}
    measured = load_of(service, cpu, {}, len(usages))
    assert ScalingLimits(1, 99).clamp(measured, by_cpu(target / 100)(measured))[0] == expected


@pytest.mark.parametrize(
    ("every", "answers", "expected"),
    [
        (15, [1, 1, 1, 1], None),
        (15, [1, 3, 2, 1, 1], 3),
        (15, [1, 1, None, 1, 1], None),
        (15, [4, 1, 1, 1, 1, 1], 1),
        (1, [1, 1, 1, 1, 1], 1),
        (600, [1], None),
        (600, [2, 1], 2),
        (15, [1, 6], 6),
    ],
)
def test_the_cpu_rule_shrinks_to_its_highest_recent_answer(every, answers, expected):
    policy = ScalingPolicy(by_cpu(), ScalingLimits(1, 8, None), every)
    *earlier, last = [policy.choose(load(None), answer, 999) for answer in answers]
    assert not any(earlier)
    assert (last and last[0]) == expected


def test_a_service_above_its_maximum_shrinks_without_waiting_for_samples():
    assert ScalingPolicy(by_cpu(), ScalingLimits(1, 3, None), 15).choose(load(0), 1, 999)[0] == 3


@pytest.mark.parametrize(("cooldown", "grows"), [(None, True), (60, False)])
def test_only_an_explicit_cooldown_delays_growth_by_cpu(cooldown, grows):
    policy = ScalingPolicy(by_cpu(), ScalingLimits(1, 8, cooldown), 15)
    assert bool(policy.choose(load(None), 6, 15)) == grows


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
    policy = ScalingPolicy(lambda load: answer, ScalingLimits(2, 8, None), 15)
    assert policy.choose(load(None), answer, 60.0) == expected
    assert policy.choose(load(None), answer, 59.0) is None


@pytest.mark.parametrize("answer", ["many", True, float("nan"), float("inf"), (1, 2, 3), [4]])
def test_non_numeric_rule_result_is_rejected(answer: Any) -> None:
    with pytest.raises(InvalidArgument, match="the scaling rule returned"):
        ScalingLimits(2, 8).clamp(load(None), answer)


@pytest.mark.parametrize(("low", "high"), [(5, 4), (-1, 4), (1, True), (1, 2.5), ("1", 4)])
def test_invalid_limits_are_rejected(low: Any, high: Any) -> None:
    with pytest.raises(InvalidArgument):
        ScalingLimits(low, high)


@pytest.mark.parametrize("target", [0, 70, "0.7"])
def test_the_target_must_be_a_fraction(target) -> None:
    with pytest.raises(InvalidArgument):
        by_cpu(target)


def test_a_service_without_measurements_is_only_brought_within_its_limits() -> None:
    load = load_of(Service("web", service_spec("web", image="app")), {}, {}, 1)
    assert (load.cpu, load.cpu_share, load.memory, by_cpu(1)(load)) == (None,) * 4
    assert ScalingLimits(0, 0).clamp(load, None)[0] == 0
