"""The mutation command, on a small project of its own."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.long,
    pytest.mark.computes,
    pytest.mark.skipif(not hasattr(os, "fork"), reason="the command forks"),
]

SOURCE = """\
import contextlib


class Account:
    def __init__(self, balance):
        self.balance = balance

    @property
    def is_overdrawn(self):
        return self.balance < 0

    @contextlib.contextmanager
    def charging(self, fee):
        yield
        self.balance -= fee


def count_down(number):
    while number:
        number -= 1
"""
TESTS = """\
from bank import Account, count_down


def test_a_fee_overdraws_an_empty_account():
    account = Account(0)
    with account.charging(1):
        pass
    assert account.is_overdrawn


def test_counting_ends():
    count_down(3)
"""


@pytest.fixture
def project(tmp_path):
    for name, text in (("src/bank.py", SOURCE), ("tests/test_bank.py", TESTS)):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(text)
    return tmp_path


def mutate(project, *options):
    """Return the exit status, the output, and the verdict on each mutant by its text."""
    paths = ["--sources", "src", "--tests", "tests"]
    done = subprocess.run(
        [sys.executable, "-m", "mutation", "--verbose", *paths, *options],
        cwd=project,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[1])},
        stdout=subprocess.PIPE,
        text=True,
    )
    found = re.findall(r"^(\w+) +\[\w+\] \S+ (.*?)(?:  \(tests/.*)?$", done.stdout, re.MULTILINE)
    return done.returncode, done.stdout, {text: word for word, text in found}


def test_survivors_are_listed_until_a_test_catches_them(project):
    status, report, verdicts = mutate(project)
    assert (status, verdicts) == (
        1,
        {
            "self.balance = balance  ->  pass": "caught",
            "self.balance < 0  ->  self.balance <= 0": "unreached",
            "self.balance < 0  ->  self.balance >= 0": "caught",
            "self.balance -= fee  ->  pass": "caught",
            "number -= 1  ->  pass": "timeout",
        },
    )
    assert (project / "src/bank.py").read_text() == SOURCE

    (project / "report").write_text(report)
    (project / "src/bank.py").write_text(f"# Every line has moved.\n{SOURCE}")
    for check, expected in (("", (1, ["survived"])), ("assert not ", (0, ["caught"]))):
        test = f"def test_zero():\n    {check}Account(0).is_overdrawn\n"
        (project / "tests/test_bank.py").write_text(TESTS + test)
        status, _, verdicts = mutate(project, "--survivors", "report")
        assert (status, list(verdicts.values())) == expected


def test_a_mutant_is_undecided_if_its_tests_do_not_fit_into_the_budget(project):
    status, report, verdicts = mutate(project, "--budget", "0")
    assert (status, sorted(verdicts.values())) == (1, [*["undecided"] * 4, "unreached"])
    (project / "report").write_text(report)
    assert mutate(project, "--survivors", "report", "--budget", "0")[2] == verdicts


def test_only_changed_lines_are_mutated(project):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for command in (["init", "-q"], ["add", "."], [*identity, "commit", "-qm", "Begin"]):
        subprocess.run(["git", *command], cwd=project, check=True)
    (project / "src/bank.py").write_text(SOURCE.replace("-= fee", "-= 2 * fee"))
    assert mutate(project, "--changed")[2] == {"self.balance -= 2 * fee  ->  pass": "caught"}


def test_tests_that_cannot_be_collected_give_no_verdict(project):
    (project / "tests/test_bank.py").write_text("import no_such_module\n")
    status, _, verdicts = mutate(project)
    assert (status, verdicts) == (2, {})
