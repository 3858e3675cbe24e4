"""Judge seeded histories. The exit status is 1 after any finding that is not a stated limit."""

import argparse
import logging
import sys
from collections import Counter

from campaigns.judge.findings import STATED_LIMITS
from campaigns.judge.histories import FILTERS
from campaigns.judge.running import MODES, history_of, run, shrink


def main():
    parser = argparse.ArgumentParser(prog="python -m campaigns.judge", description=__doc__)
    parser.add_argument("mode", choices=MODES)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("count", type=int)
    parser.add_argument(
        "--shrink", action="store_true", help="print a short history for each failure"
    )
    parser.add_argument("--filter", choices=FILTERS, help="give every history this custom rule")
    args = parser.parse_args()
    logging.disable(logging.CRITICAL)
    counts, findings = Counter(), Counter()
    for seed in range(args.first, args.first + args.count):
        judge = run(args.mode, history := history_of(args.mode, seed, args.filter))
        counts += judge.counts
        for kind, text in judge.found.items():
            findings[kind] += 1
            print(f"seed {seed}: {kind}: {text.splitlines()[0]}", flush=True)
        for kind in sorted(judge.found.keys() - STATED_LIMITS)[:1] if args.shrink else ():
            short = shrink(args.mode, history, kind)
            print(f"{short.strategy} {short.filter}", *short.machines, *short.steps, sep="\n")
            print(run(args.mode, short).found[kind], flush=True)
    print(f"{args.count} histories: {dict(counts)}; findings: {dict(findings)}")
    return int(bool(findings.keys() - STATED_LIMITS))


if __name__ == "__main__":
    sys.exit(main())
