"""Run the previous release's own tests of the public API against the current source.

    PYTHONPATH=tests python -m released.previous_tests [PATH...]

The other checks compare names and signatures. This one notices a changed meaning, even if the same
commit has adapted the test. Each failure must be fixed, or listed in ``differences.toml``. A listed
test that passes is an error too. The paths limit the run to some of the tests.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path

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
        self._in_teardown = listed_differences(("in-teardown",))

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.failed and report.when == "teardown":
            if not any(text in report.longreprtext for text in self._in_teardown):
                self.has_failed[report.nodeid] = True
        elif report.failed or (report.passed and report.when == "call"):
            self.has_failed[report.nodeid] = report.failed

    pytest_collectreport = pytest_runtest_logreport


def main(arguments: list[str]) -> int:
    archive = subprocess.run(["git", "archive", NEWEST], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode:
        sys.exit(f"this clone lacks the release {NEWEST}; run `git fetch --unshallow`")
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        subprocess.run(["tar", "-x"], input=archive.stdout, check=True)
        os.rename("src", "unused-src")
        os.symlink(ROOT / "src", "src")
        # The release's tests must import their own helpers.
        sys.path[:] = [path for path in sys.path if Path(path) != ROOT / "tests"]
        del sys.modules["released"], sys.modules["released.releases"]
        os.environ["PYTHONPATH"] = str(ROOT / "src")
        options = ["-m", "not release", "--tb=short", "--continue-on-collection-errors"]
        status = pytest.main([*options, *(arguments or public_tests())], [results := Results()])
        os.chdir(ROOT)
    found = [*problems(results.has_failed, listed_differences())]
    print(*found, f"{len(results.has_failed)} tests of {NEWEST}, {len(found)} problems", sep="\n")
    return int(bool(found) or status not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
