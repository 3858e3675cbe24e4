"""Run the previous release's own tests of the public API against the current source.

    PYTHONPATH=tests python -m released.previous_tests [PATH...]

The other checks compare names and signatures. This one notices a changed meaning, even if the same
commit has adapted the test. Each failure must be fixed, or listed in ``differences.toml``. A listed
test that passes is an error too. The paths limit the run to some of the tests.

A new Python warning is an error that cannot be listed. The tests turn most warnings into failures.
Those that only show one are run again with the release's own source, which must show it too.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from warnings import WarningMessage

import pytest

from released.releases import NEWEST

ROOT = Path(__file__).resolve().parents[2]
API_TESTS = ("tests/e2e/_api/sdk", "tests/e2e/cli", "tests/e2e/raftnode", "tests/e2e/testing")
PUBLIC_PACKAGES = "ca compose ipam model raft raftnode scheduler secretstore storage templating"
REASONS = ("corrected-result", "changed-text", "not-public")


def public_tests() -> Iterator[str]:
    """Yield the tests of the API, and those of public packages that import nothing private."""
    yield from API_TESTS
    for package in PUBLIC_PACKAGES.split():
        for path in sorted(Path("tests/unit", package).rglob("test_*.py")):
            if "pyswarm._" not in path.read_text(encoding="utf-8"):
                yield str(path)


def listed_differences(reasons: tuple[str, ...] = REASONS) -> list[str]:
    table = tomllib.loads((ROOT / "tests/released/differences.toml").read_text(encoding="utf-8"))
    return [entry for reason in reasons for entry in table.get(NEWEST, {}).get(reason, ())]


def problems(has_failed: Mapping[str, bool], listed: list[str]) -> Iterator[str]:
    """Compare the results with the list, in which a name without parameters stands for all."""
    unexplained = dict.fromkeys(test for test, failed in has_failed.items() if failed)
    for entry in listed:
        cases = [test for test in has_failed if entry in (test, test.partition("[")[0])]
        if cases and not any(has_failed[test] for test in cases):
            yield f"passes, but is listed: {entry}"
        for test in cases:
            unexplained.pop(test, None)
    yield from (f"fails, and is not listed: {test}" for test in unexplained)


class Results:
    def __init__(self) -> None:
        self.has_failed: dict[str, bool] = {}
        self.warnings: set[tuple[str, str]] = set()  # each with the test that caused it
        self.is_complete = False
        self._in_teardown = listed_differences(("in-teardown",))

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.failed:
            for text in re.findall(r"(?m)^[E |]+ (?:\w+\.)*(\w*Warning: .*)", report.longreprtext):
                self._add_warning(report.nodeid, text)
        if report.failed and report.when == "teardown":
            if not any(text in report.longreprtext for text in self._in_teardown):
                self.has_failed[report.nodeid] = True
        elif report.failed or (report.passed and report.when == "call"):
            self.has_failed[report.nodeid] = report.failed

    pytest_collectreport = pytest_runtest_logreport

    def pytest_warning_recorded(self, warning_message: WarningMessage, nodeid: str) -> None:
        self._add_warning(nodeid, f"{warning_message.category.__name__}: {warning_message.message}")

    def _add_warning(self, test: str, text: str) -> None:
        # Ports, IDs and temporary paths differ from run to run.
        self.warnings.add((test, re.sub(r"\S*[\d/]\S*", "…", text.partition("\n")[0])))


def run_tests(release: Path, source: Path, tests: list[str]) -> Results:
    """Run tests of the release with the package in ``source``, in a process of their own."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(_run_here, release, source, tests).result()


def _run_here(release: Path, source: Path, tests: list[str]) -> Results:
    os.chdir(release)
    Path("src").unlink(missing_ok=True)
    os.symlink(source, "src")
    # The release's tests must import their own helpers.
    sys.path[:] = [str(source), *(path for path in sys.path if Path(path) != ROOT / "tests")]
    own = {name: sys.modules.pop(name) for name in ("released", "released.releases")}
    os.environ["PYTHONPATH"] = str(source)
    options = ["-m", "not release", "--tb=short", "--continue-on-collection-errors"]
    status = pytest.main([*options, *(tests or public_tests())], [results := Results()])
    sys.modules.update(own)
    results.is_complete = status in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
    return results


def new_warnings(release: Path, results: Results, tests: list[str]) -> Iterator[str]:
    """Yield a problem for each warning that the release's own source does not issue."""
    if results.warnings:
        warned = sorted({test for test, _ in results.warnings})
        # A warning during the collection belongs to no test.
        former = run_tests(release, release / "own-src", warned if all(warned) else tests)
        for test, text in sorted(results.warnings - former.warnings):
            yield f"issues a new warning: {test}: {text}"


def main(arguments: list[str]) -> int:
    archive = subprocess.run(["git", "archive", NEWEST], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode:
        sys.exit(f"this clone lacks the release {NEWEST}; run `git fetch --unshallow`")
    with tempfile.TemporaryDirectory() as directory:
        release = Path(directory)
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=release, check=True)
        (release / "src").rename(release / "own-src")
        results = run_tests(release, ROOT / "src", arguments)
        found = [*problems(results.has_failed, listed_differences())]
        found += new_warnings(release, results, arguments)
    print(*found, f"{len(results.has_failed)} tests of {NEWEST}, {len(found)} problems", sep="\n")
    return int(bool(found) or not results.is_complete)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
