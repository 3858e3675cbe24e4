"""Prints the table, and fails on a violation: python -m campaigns.update_table [SEED [STATE
...]]"""

import gc
import logging
import sys
from itertools import product

import trio

from campaigns.update_table.cases import RECORDED_SEED, STATES, expected_outcomes, run_case
from campaigns.update_table.world import ACTIONS


def main(seed=RECORDED_SEED, *states):
    logging.disable()
    gc.set_threshold(100_000)  # frequent collections would slow the run down
    has_failed = False
    for state, first in product(states or STATES, ACTIONS):
        row = []
        for second in ACTIONS:
            outcome, violations = trio.run(run_case, case := (state, first, second), int(seed))
            if int(seed) == RECORDED_SEED and outcome != expected_outcomes().get(case, outcome):
                violations.append("the outcome has changed without an explanation")
            row.append(outcome + "*" * bool(violations))
            if violations:
                print(*case, outcome, violations, file=sys.stderr)
                has_failed = True
        print(state, first, *row, flush=True)
    return has_failed


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
