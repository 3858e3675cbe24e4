"""Measures in how many seeds each bug is found, and checks that no correct version fails."""

import argparse
import logging
import sys

from campaigns.application_bugs import APPLICATIONS, violation

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(APPLICATIONS))
parser.add_argument("--first", type=int, default=0, help="the first seed")
parser.add_argument("--seeds", type=int, default=20)
parser.add_argument("--only-bugs", action="store_true", help="skip the correct versions")
arguments = parser.parse_args()

logging.disable(logging.ERROR)
seeds, is_good = range(arguments.first, arguments.first + arguments.seeds), True
for name in arguments.names or APPLICATIONS:
    found = sum(violation(name, seed, has_bug=True) is not None for seed in seeds)
    print(f"{name:32} found in {found} of {len(seeds)} seeds", flush=True)
    is_good &= 2 * found >= len(seeds)
    for seed in () if arguments.only_bugs else seeds:
        if (problem := violation(name, seed, has_bug=False)) is not None:
            print(f"  the correct version fails with seed {seed}: {problem}")
            is_good = False
sys.exit(not is_good)
