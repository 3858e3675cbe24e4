"""Run replicas of an application under faults, and check what its callers were told.

    PYTHONPATH=tests python -m campaigns.outages [--seeds 10] [--seconds 60] [--shared]
        [--option KEY=VALUE]

Real processes need root, iproute2 and iptables. A seed fixes their faults and their choices, but
not their timing. With ``--virtual``, a seed repeats the whole history. The exit status is 1 if any
history has a violation.
"""

from __future__ import annotations

import argparse
import ast
import logging
import signal
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from campaigns.outages.application import Settings
from campaigns.outages.checks import violations
from campaigns.outages.processes import Replicas, read_history
from campaigns.outages.virtual import run_virtually
from support.engines import engine
from support.hosts import switched

SHOWN_MAX = 20


def keyword(text):
    name, _, value = text.partition("=")
    try:
        return name, ast.literal_eval(value)
    except ValueError, SyntaxError:
        raise argparse.ArgumentTypeError(f"expected NAME=PYTHON_LITERAL, not {text!r}") from None


def parse_options():
    parser = argparse.ArgumentParser(
        prog="python -m campaigns.outages", description=__doc__.splitlines()[0]
    )
    add = parser.add_argument
    add("--seed", type=int, default=1, help="the first seed")
    add("--seeds", type=int, default=1, help="the number of histories")
    add("--seconds", type=float, default=60, help="for how long faults occur in each")
    add("--replicas", type=int, default=3, choices=(3, 5))
    add("--virtual", action="store_true", help="use a LocalSwarm in virtual time")
    add("--shared", action="store_true", help="run two processes for each replica")
    add("--option", type=keyword, action="append", default=[], help="a keyword of Cluster.form")
    add("--containers", action="store_true", help="also run a service on a dockerd of its own")
    add("--stale", action="store_true", help="plant a bug: read registers with stale=True")
    add("--keep", type=Path, help="keep each history, with logs and state, in DIR/SEED")
    add("--check", type=Path, help="only check the history in such a directory")
    options = parser.parse_args()
    if options.virtual and (options.shared or options.option or options.containers or options.keep):
        parser.error("--shared, --option, --containers and --keep need real processes")
    return options


def run_processes(seed, options):
    keywords = dict(options.option) | ({"shared": True} if options.shared else {})
    processes = options.replicas * (2 if keywords.get("shared") else 1)
    settings = Settings(seed, slowdown=processes / 3, stale=options.stale)
    with ExitStack() as stack:
        docker = stack.enter_context(engine("docker")) if options.containers else None
        parent = options.keep or Path(stack.enter_context(TemporaryDirectory(prefix="outages-")))
        directory = parent.absolute() / str(seed)
        directory.mkdir(parents=True)
        _, hosts = stack.enter_context(switched(options.replicas))
        Replicas(directory, hosts, settings, keywords, docker).run(options.seconds)
        return read_history(directory)


def report(title, history):
    """Print the violations and a summary of a history. Return whether it has violations."""
    found = violations(history)
    for text in found[:SHOWN_MAX]:
        print("VIOLATION", text)
    outcomes = Counter(one.outcome for one in history.operations())
    faults = Counter(row.kind for row in history.events("fault"))
    print(
        f"{title}: {len(found)} violations; operations {dict(outcomes)}, "
        f"{len(history.events('granted'))} grants, {len(history.events('change'))} changes, "
        f"faults {dict(faults)}",
        flush=True,
    )
    return bool(found)


def main():
    options = parse_options()
    if options.check:
        return report(options.check, read_history(options.check))
    logging.disable(logging.ERROR)  # faults cause warnings and errors
    # Both signals clean up, also in the background, where a shell ignores the first one.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    has_failed = False
    for seed in range(options.seed, options.seed + options.seeds):
        if options.virtual:
            how = {"managers": options.replicas, "stale": options.stale}
            history = run_virtually(seed, options.seconds, **how)
        else:
            history = run_processes(seed, options)
        has_failed |= report(f"seed {seed}", history)
    return has_failed


if __name__ == "__main__":
    sys.exit(int(main()))
