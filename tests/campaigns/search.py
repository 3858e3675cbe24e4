"""Run the property tests and simulations with new seeds, to find what the fixed seeds miss.

    python tests/campaigns/search.py [TESTS...] [-k WORDS] [--times 100] [--seed N] [--jobs 2]
                           [--minutes M] [--json]

Each round runs pytest over the property tests, and then over the simulations, with a seed of its
own: ``--times`` rounds draw so many times the examples of a normal run. No run begins after
``--minutes``. In the end each test that failed is printed once, with the smallest example that a
round found and the command that repeats it. Exits with 1 when there was any, with 2 when there was
nothing to run.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shlex
import subprocess
import sys
import tempfile
import time
import xml.etree.ElementTree as ET
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
TESTS = ("tests/properties", "tests/unit", "tests/sim")
HANGS_S = 1800
"""The timeout for one test. Hypothesis can spend five minutes on shrinking alone."""


class Finding(NamedTuple):
    test: str
    seed: int
    example: str


class Run(NamedTuple):
    what: str
    tests: int
    findings: list[Finding]


def command(tests: list[str], seed: int) -> list[str]:
    profile = ["--hypothesis-profile=search", f"--hypothesis-seed={seed}"]
    return ["pytest", "-n", "0", *tests, *profile]


def files(wanted: str) -> list[str]:
    """Return the files in a directory that have seeded tests, so that only those are imported.

    A file or a test id is returned unchanged.
    """
    if not (ROOT / wanted).is_dir():
        return [wanted]
    found = []
    for path in sorted((ROOT / wanted).rglob("test_*.py")):
        text = path.read_text(encoding="utf-8")
        if "hypothesis" in text or "mark.seeds" in text:
            found.append(str(path.relative_to(ROOT)))
    return found


def play(what: str, words: str, seed: int, until: float) -> Run | None:
    """Run pytest once, or return None if the time is up."""
    if time.monotonic() > until:
        return None
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory) / "report.xml"
        line = [sys.executable, "-m", *command(files(what), seed)]
        line += ["-k", words, "-m", "hypothesis or seeds"]
        line += [f"--junitxml={report}", "-o", "junit_family=xunit1"]
        line += ["-o", f"faulthandler_timeout={HANGS_S}"]
        done = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=False)
        if not report.exists():  # it crashed or hung
            return Run(what, 0, [Finding(what, seed, (done.stdout + done.stderr)[-4000:])])
        cases = list(ET.parse(report).iter("testcase"))
    findings = [
        Finding(name_of(case), seed, example_of(trouble))
        for case in cases
        for trouble in case
        if trouble.tag in ("failure", "error")
    ]
    return Run(what, len(cases), findings)


def name_of(case: ET.Element) -> str:
    """Return the pytest node id of a test case."""
    file = case.get("file", "")
    module = file.removesuffix(".py").replace("/", ".")
    classes = case.get("classname", "").removeprefix(module).split(".")
    return "::".join([file, *filter(None, classes), case.get("name", "")])


def example_of(trouble: ET.Element) -> str:
    """Return pytest's ``E`` lines, which hold the error and Hypothesis's failing example."""
    text = trouble.text or trouble.get("message", "")
    lines = [line[1:].removeprefix("   ") for line in text.splitlines() if line.startswith("E ")]
    return "\n".join(lines) or text


def search(chosen: argparse.Namespace) -> tuple[int, list[Finding]]:
    """Return the number of tests run and the findings, also after Ctrl-C."""
    begin, ran, found = time.monotonic(), 0, []
    until = begin + chosen.minutes * 60
    seeds = range(chosen.seed, chosen.seed + chosen.times)
    pool = ThreadPoolExecutor(chosen.jobs)
    runs = [
        pool.submit(play, what, chosen.k, seed, until) for seed in seeds for what in chosen.tests
    ]
    print(f"{len(runs)} runs of {', '.join(chosen.tests)}: seed {chosen.seed} on", file=sys.stderr)
    try:
        for number, one in enumerate(as_completed(runs), 1):
            run = one.result()
            if run is None:
                continue
            ran += run.tests
            found += run.findings
            for finding in run.findings:  # a search takes hours: these can be looked at meanwhile
                print(f"failed: {repeat(finding)}", file=sys.stderr)
            print(
                f"{time.monotonic() - begin:6.0f} s, {number} of {len(runs)}: {run.what}, "
                f"{run.tests} tests; {len(smallest(found))} have failed so far",
                file=sys.stderr,
            )
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
    pool.shutdown(cancel_futures=True)
    return ran, found


def smallest(found: list[Finding]) -> list[Finding]:
    """Return the shortest finding of each test."""
    best: dict[str, Finding] = {}
    for finding in sorted(found, key=lambda one: (len(one.example), one.seed)):
        best.setdefault(finding.test.partition("[")[0], finding)
    return list(best.values())


def repeat(finding: Finding) -> str:
    return shlex.join(command([finding.test], finding.seed))


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("tests", nargs="*", default=TESTS, help="directories, files or tests")
    parser.add_argument("-k", metavar="WORDS", default="", help="those whose names match (pytest)")
    parser.add_argument("--times", type=int, default=100, help="rounds (default: %(default)s)")
    parser.add_argument("--seed", type=int, help="of the first round; the next has the next")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="runs at a time")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="begin no run after")
    parser.add_argument("--json", action="store_true", help="print the findings as JSON")
    chosen = parser.parse_args()
    for wanted in chosen.tests:
        if not (ROOT / wanted.partition("::")[0]).exists():
            parser.error(f"{wanted}: there is no such file in {ROOT}")
        if not files(wanted):
            parser.error(f"{wanted}: no property test and no simulation is in there")
    if chosen.seed is None:
        chosen.seed = random.randrange(1, 1_000_000)
    return chosen


def main() -> int:
    chosen = options()
    ran, found = search(chosen)
    findings = smallest(found)
    if chosen.json:
        rows = [{**one._asdict(), "repeat": repeat(one)} for one in findings]
        print(json.dumps({"seed": chosen.seed, "tests": ran, "findings": rows}))
    else:
        for one in findings:
            print(f"\n{one.test}\n{one.example}\nrepeat: {repeat(one)}")
        print(f"\n{ran} tests ran, from seed {chosen.seed} on; {len(findings)} failed")
    if findings:
        return 1
    return 0 if ran else 2


if __name__ == "__main__":
    sys.exit(main())
