"""Search for each planted bug with the simulators.

    PYTHONPATH=tests python -m campaigns.planted [--seeds N] [--first SEED] [--share] [--shrink]
        [NAME ...]

Every bug of ``tests/campaigns/planted/`` is put into the product, one at a time, and its histories
are run until one of them reports its violation. The exit status is 1 if N seeds do not find a bug.
"""

from __future__ import annotations

import argparse
import sys
import time

from campaigns.planted import BUGS, hunt, violation
from campaigns.planted.table import SEEDS_MAX, Bug, Patch
from simulator.shrinking import Shrinker


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seeds", type=int, default=SEEDS_MAX)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--share", action="store_true", help="count the seeds that find each bug")
    parser.add_argument("--shrink", action="store_true", help="make random histories small")
    parser.add_argument("names", nargs="*", metavar="NAME", help="; ".join(BUGS))
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in BUGS]:
        parser.error(f"no such bug: {', '.join(unknown)}; there are {', '.join(BUGS)}")
    seeds, missed = range(options.first, options.first + options.seeds), 0
    for name in options.names or BUGS:
        bug, started = BUGS[name], time.process_time()
        found = hunt(bug, seeds)
        missed += found is None
        what = "NOT FOUND" if found is None else f"seed {found[0]}: {found[1]}"
        if found is not None and options.share:
            count = 1 + sum(bool(violation(bug, seed)) for seed in seeds if seed > found[0])
            what = f"{count} of {len(seeds)} seeds; {what}"
        print(f"{name:48} {time.process_time() - started:5.1f} s of CPU  {what}", flush=True)
        if found is not None and options.shrink and bug.histories.plan is not None:
            print(shrink(bug, found[0]))
    print(f"{len(options.names or BUGS) - missed} found, {missed} missed")
    return 1 if missed else 0


def shrink(bug: Bug, seed: int) -> str:
    """Make the history of ``seed`` small, and describe what is left."""
    with Patch.context() as patch:
        bug.plant(patch)
        shrinking = Shrinker(bug.histories.plan, seed)
        plan = shrinking.run()
    return (
        f"  after {shrinking.tries} histories: {plan.managers} managers, {plan.workers} workers, "
        f"{plan.seconds:g} s, {', '.join(plan.only or ('nothing',))}\n"
        f"  {shrinking.history.violations[0]}"
    )


if __name__ == "__main__":
    sys.exit(main())
