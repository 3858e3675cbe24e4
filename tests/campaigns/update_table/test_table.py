"""A sample of the table keeps the rules, and every right outcome of release 1.2."""

import pytest

from campaigns.update_table.cases import SAMPLE, expected_outcomes, run_case

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(case, marks=pytest.mark.release if at % 2 else ())
        for at, case in enumerate(SAMPLE)
    ],
    ids="-".join,
)
async def test_a_case_keeps_the_rules_and_its_released_outcome(case):
    outcome, violations = await run_case(case)
    assert not violations
    assert outcome == expected_outcomes().get(case, outcome)
