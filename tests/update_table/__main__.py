"""Prints the table, and exits with 1 on a violation: python -m update_table [SEED [STATE ...]]"""

import gc
import logging
import sys
from itertools import product

import trio

from update_table.cases import RECORDED_SEED, STATES, run_case
from update_table.world import ACTIONS


def main(seed=RECORDED_SEED, *states):
    logging.disable()
    gc.set_threshold(100_000)  # frequent collections would slow the run down
    has_failed = False
    for state, first in product(states or STATES, ACTIONS):
        row = []
        for second in ACTIONS:
            outcome, violations = trio.run(run_case, case := (state, first, second), int(seed))
            row.append(outcome + "*" * bool(violations))
            if violations:
                print(*case, outcome, violations, file=sys.stderr)
                has_failed = True
        print(state, first, *row, flush=True)
    return has_failed


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
