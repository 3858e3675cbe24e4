"""Plant small bugs in the source, one at a time, and list those that no quick test catches.

Run it in the root of the checkout, with PYTHONPATH=tests. It works on a temporary copy, so you can
go on editing. A mutant has "survived" if the tests pass with it, and is "unreached" if no test even
gives its code a value that it would change. It is "undecided" if it passed the tests that fit into
--budget. The exit status is 1 if there are any of these, and 2 if the tests could not be run.
"""

from __future__ import annotations

import argparse
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from multiprocessing import get_context
from pathlib import Path

import pytest

from campaigns.mutation import selection
from campaigns.mutation.areas import AREAS, Area
from campaigns.mutation.campaign import Campaign, Verdict
from campaigns.mutation.children import exit_with_children
from campaigns.mutation.mutants import Mutant, mutants_of

NOT_COPIED = shutil.ignore_patterns(".*", "__pycache__", "venv", "build", "_build", "dist")
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m campaigns.mutation", description=__doc__)
    add = parser.add_argument
    add("areas", nargs="*", metavar="AREA", help=f"{', '.join(AREAS)}; by default all of them")
    add("--changed", nargs="?", const="HEAD", metavar="COMMIT", help="only lines changed since")
    add("--survivors", type=Path, metavar="FILE", help="only the survivors in this saved output")
    add("--count", type=int, help="only a random sample of this size from each area")
    add("--seed", type=int, default=0, help="the seed of the sample")
    add("--sources", nargs="+", metavar="PATH", help="mutate these instead of the area's sources")
    add("--tests", nargs="+", metavar="PATH", help="run these instead of the area's tests")
    add("--budget", type=float, default=math.inf, metavar="SECONDS", help="CPU time per mutant")
    add("--verbose", action="store_true", help="list the caught mutants too, each with its test")
    options = parser.parse_args()
    if not Path("src").is_dir():
        parser.error("there is no folder src here; run the command in the root of the checkout")
    if unknown := [name for name in options.areas if name not in AREAS]:
        parser.error(f"there is no area {unknown[0]!r}; the areas are {', '.join(AREAS)}")
    if options.sources and not options.areas and not options.tests:
        parser.error("--sources needs an area or --tests")
    for pattern in (*(options.sources or ()), *(options.tests or ())):
        if os.path.isabs(pattern) or not Path(pattern).parts or not selection.matching([pattern]):
            parser.error(f"{pattern} matches nothing; give a relative path below the checkout")
    for path in selection.source_files(options.sources or ()):
        if path.suffix != ".py" or not path.is_relative_to("src"):
            parser.error(f"--sources needs Python files below src, not {path}")
    if options.count is not None and options.count < 1:
        parser.error("--count must be at least 1")
    if options.budget < 0:
        parser.error("--budget must not be negative")
    if options.survivors:
        try:
            options.report = options.survivors.read_text(encoding="utf-8")
        except (OSError, UnicodeError) as error:
            parser.error(f"--survivors needs the output of an earlier run: {error}")
        if not options.report:
            parser.error(f"{options.survivors} is empty; do not redirect the output to that file")
    if options.changed:
        try:
            options.changed = selection.merge_base(options.changed)
        except subprocess.CalledProcessError:
            parser.error(f"--changed needs a commit of this repository, not {options.changed!r}")
    return options


def chosen_areas(options: argparse.Namespace) -> Iterator[tuple[str, Area]]:
    if options.sources and not options.areas:
        yield "sources", Area(options.sources, options.tests)
        return
    for name in options.areas or AREAS:
        yield name, Area(options.sources or AREAS[name].sources, options.tests or AREAS[name].tests)


def chosen_mutants(area: Area, options: argparse.Namespace) -> list[Mutant]:
    mutants = [one for path in selection.source_files(area.sources) for one in mutants_of(path)]
    if options.changed:
        mutants = selection.changed_since(options.changed, mutants)
    if options.survivors:
        mutants = selection.survivors_in(options.report, mutants)
    if options.count is not None:
        mutants = selection.sample(mutants, options.count, options.seed)
    return mutants


def run_area(
    name: str, area: Area, mutants: list[Mutant], copy: Path, options: argparse.Namespace
) -> None:
    """Try the mutants in ``copy``, and exit. Each area needs a process, for its pytest session."""
    for number in STOP_SIGNALS:
        signal.signal(number, exit_with_children)
    scratch, log = copy.with_name("tmp"), copy.with_name("pytest.log")
    scratch.mkdir(exist_ok=True)
    os.chdir(copy)
    sys.path.insert(0, str(copy / "src"))
    sys.dont_write_bytecode = False
    os.environ.update(PYTHONPATH=str(copy / "src"), TMPDIR=str(scratch))
    tempfile.tempdir = None
    output = os.fdopen(os.dup(1), "w", encoding="utf-8")
    with log.open("w") as file:
        os.dup2(file.fileno(), 1)
    totals = Counter[str]()

    def say(event: Verdict | str) -> None:
        if isinstance(event, str):
            print(f"{name}: {event}", file=output, flush=True)
            return
        if event.is_undecided:
            word = "undecided"
        elif event.caught_by is None:
            word = "survived" if event.tests else "unreached"
        else:
            word = "timeout" if event.is_timeout else "caught"
        totals[word] += 1
        if event.caught_by is None or options.verbose:
            catcher = f"  ({event.caught_by})" if event.caught_by else ""
            print(f"{word:9} {event.mutant}{catcher}", file=output, flush=True)

    say(f"{len(mutants)} mutants")
    arguments = ["-n0", "-m", "not long", "--assert=plain", "--tb=no", f"--basetemp={scratch}/t"]
    campaign = Campaign(mutants, say, options.budget)
    pytest.main([*arguments, *map(str, selection.matching(area.tests))], [campaign])
    if totals.total() < len(mutants):
        say(f"pytest did not finish:\n{log.read_text(errors='replace')[-4000:]}")
        sys.exit(2)
    caught = totals["caught"] + totals["timeout"]
    say(
        f"{caught} of {len(mutants)} caught ({caught / len(mutants):.0%}), "
        f"{totals['timeout']} of them by a timeout; "
        f"{totals['survived']} survived, {totals['unreached']} unreached"
        + (f", {totals['undecided']} undecided" if totals["undecided"] else "")
    )
    sys.exit(int(caught < len(mutants)))


def stop(number: int, _frame: object) -> None:
    for each in STOP_SIGNALS:  # a second signal must not interrupt the removal of the copy
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> int:
    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    options = parse_arguments()
    work = [(name, area, chosen_mutants(area, options)) for name, area in chosen_areas(options)]
    work = [(name, area, mutants) for name, area, mutants in work if mutants]
    if not work:
        print("no mutant matches")
        return 0
    status = 0
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory).resolve() / "checkout"
        shutil.copytree(".", copy, symlinks=True, ignore=NOT_COPIED)
        for each in work:
            process = get_context("fork").Process(target=run_area, args=(*each, copy, options))
            process.start()
            try:
                process.join()
            finally:
                process.terminate()
                process.join()
            status = max(status, process.exitcode if process.exitcode in (0, 1) else 2)
    return status


if __name__ == "__main__":
    sys.exit(main())
