"""A sample of the table keeps the rules, and every right outcome of release 1.2."""

import pytest

from update_table.cases import SAMPLE, read_table, run_case

pytestmark = pytest.mark.long

RECORDED = read_table()

CHANGED = {
    # A change that replaces no task used to restart the update, which cost another replica.
    "doomed-to-pause up label": "4v1!",
    "doomed-to-pause resume same": "4v1!",
    "failed broken same": "4v1!",
    "rollback-failed rollback count": "4v1!",
    # A pipeline's undo keeps the number of replicas that an operator has set since.
    "stack-bad-migration zero label": "0",
    "stack-bad-deferred elect up": "6v1",
    # A new leader hears of a crash before it replaces another replica.
    "doomed-to-pause rotate elect": "4v1!",
}
"""The outcomes that have changed, although those of 1.2 violated no rule."""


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
    if not RECORDED[case].endswith("*"):
        assert outcome == CHANGED.get(" ".join(case), RECORDED[case])
