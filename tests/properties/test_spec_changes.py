"""Add and remove keywords behave like sets and dicts; durations equal the sum of their parts."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given, settings, strategies as st

from pyswarm.errors import InvalidArgument, SwarmError
from pyswarm.model import Healthcheck, ServiceSpec, parse_duration, service_spec
from pyswarm.model.keywords.change import ListEdits, apply_list_edits, split_list_edits
from pyswarm.model.parse import parse_healthcheck, parse_reference

pytestmark = pytest.mark.long

FEW = settings(max_examples=60, deadline=None)
NAMES = st.sampled_from("abcde")
VALUES = st.dictionaries(NAMES, st.sampled_from(("", "1", "x=y")), max_size=4)


def variables(spec: ServiceSpec) -> dict[str, str]:
    assert spec.task.container is not None
    return dict(item.partition("=")[::2] for item in spec.task.container.env)


@FEW
@given(VALUES, st.sets(NAMES), VALUES)
def test_environment_and_label_changes_behave_like_a_dict(
    before: dict[str, str], removed: set[str], added: dict[str, str]
) -> None:
    """Environment and labels change as a dict does; contradictions change nothing."""
    spec = service_spec("s", env=before, labels=before)
    possible = removed <= set(before) and not removed & set(added)
    after = {key: before[key] for key in before if key not in removed} | added
    edits: dict[str, Any] = {
        "env_rm": sorted(removed), "env_add": added,
        "label_rm": sorted(removed), "label_add": added,
    }  # fmt: skip
    if not possible:
        with pytest.raises(SwarmError):
            apply_list_edits(spec, edits)
        return
    changed = apply_list_edits(spec, edits)
    assert variables(changed) == after
    assert dict(changed.labels) == after
    assert list(variables(changed))[: len(before.keys() - removed)] == [
        key for key in before if key not in removed
    ], "what stays keeps its place"


@FEW
@given(st.lists(NAMES, unique=True), st.sets(NAMES), st.lists(NAMES, unique=True))
def test_string_list_changes_behave_like_an_ordered_set(
    before: list[str], removed: set[str], added: list[str]
) -> None:
    spec = service_spec("s", constraints=before)
    if not removed <= set(before) or removed & set(added):
        with pytest.raises(SwarmError):
            apply_list_edits(spec, {"constraint_rm": sorted(removed), "constraint_add": added})
        return
    changed = apply_list_edits(spec, {"constraint_rm": sorted(removed), "constraint_add": added})
    kept = [text for text in before if text not in removed]
    assert list(changed.task.placement.constraints) == kept + [t for t in added if t not in kept]


@FEW
@given(VALUES, VALUES)
def test_adding_then_removing_restores_the_spec(
    before: dict[str, str], added: dict[str, str]
) -> None:
    new = {key: text for key, text in added.items() if key not in before}
    spec = service_spec("s", env=before)
    assert apply_list_edits(apply_list_edits(spec, {"env_add": new}), {"env_rm": list(new)}) == spec


ANYTHING = st.recursive(
    st.none() | st.integers(-5, 70_000) | st.text(max_size=12) | st.floats(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner),
    max_leaves=4,
)


@settings(max_examples=250, deadline=None)
@given(st.dictionaries(st.sampled_from(sorted(ListEdits.__annotations__)), ANYTHING, max_size=2))
def test_invalid_changes_raise_typed_errors(edits: dict[str, Any]) -> None:
    spec = service_spec("s", env={"a": "1"}, ports=[80], mounts=["a:/a"])
    try:
        changed = apply_list_edits(spec, split_list_edits(edits)[1])
    except SwarmError:
        return
    assert isinstance(changed, ServiceSpec)


PARTS = st.lists(
    st.tuples(st.integers(0, 999), st.sampled_from(("h", "m", "s", "ms", "us", "ns"))),
    min_size=1,
    max_size=4,
)
UNITS = {"h": 3600 * 10**9, "m": 60 * 10**9, "s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}


@settings(max_examples=150, deadline=None)
@given(PARTS, st.booleans())
@example([(312, "ms"), (504, "h"), (999, "h"), (999, "h")], False)
def test_durations_add_up(parts: list[tuple[int, str]], negative: bool) -> None:
    text = "".join(f"{number}{unit}" for number, unit in parts)
    total = sum(number * UNITS[unit] for number, unit in parts) / 10**9
    assert parse_duration(text) == total
    assert parse_duration(f"-{text}" if negative else f"+{text}") == (-total if negative else total)


@settings(max_examples=150, deadline=None)
@given(st.text(alphabet="0123456789.hmsnuµ+- d", max_size=10))
def test_any_string_parses_as_a_duration_or_is_rejected(text: str) -> None:
    try:
        seconds = parse_duration(text)
    except InvalidArgument:
        return
    assert isinstance(seconds, float)
    assert any(sign.isdigit() for sign in text)


@FEW
@given(ANYTHING)
def test_any_health_check_parses_or_is_rejected(check: Any) -> None:
    try:
        assert isinstance(parse_healthcheck(check), Healthcheck)
    except SwarmError:
        pass


@FEW
@given(st.text(alphabet="abm=,01x osourcetargetmode", max_size=30))
def test_any_reference_parses_or_is_rejected(text: str) -> None:
    try:
        fields = parse_reference(text)
    except InvalidArgument:
        return
    assert fields["source"]
