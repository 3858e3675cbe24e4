"""The mutation command, on a small project of its own."""

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from campaigns.mutation.__main__ import parse_arguments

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
UNRELIABLE_TESTS = """\
from pathlib import Path

from bank import Account

prepared = []


def test_prepares():
    prepared.append(True)


def test_needs_the_previous_test():
    Account(0)
    assert prepared


def test_fails_only_in_its_second_run():
    account = Account.__new__(Account)
    account.balance = 0
    with account.charging(1), Path("runs").open("a") as runs:
        runs.write("x")
    assert Path("runs").read_text() != "xx"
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
        [sys.executable, "-m", "campaigns.mutation", "--verbose", *paths, *options],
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


def test_a_failure_that_the_mutant_did_not_cause_is_not_a_catch(project):
    (project / "tests/test_bank.py").write_text(UNRELIABLE_TESTS)
    _, report, verdicts = mutate(project)
    reached = ("self.balance = balance  ->  pass", "self.balance -= fee  ->  pass")
    assert [verdicts[text] for text in reached] == ["survived", "survived"]
    assert re.search("left out.*test_needs_the_previous_test", report)


def test_only_changed_lines_are_mutated(project):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]

    def git(*commands):
        for command in commands:
            subprocess.run(["git", *identity, *command.split()], cwd=project, check=True)

    git("init -qb main", "add .", "commit -qm Begin", "branch mine")
    (project / "src/bank.py").write_text(SOURCE.replace("< 0", "< -1"))
    git("commit -qam Advance", "checkout -q mine")
    (project / "src/bank.py").write_text(SOURCE.replace("-= fee", "-= 2 * fee"))
    for options in (["--changed"], ["--changed", "main"]):
        assert mutate(project, *options)[2] == {"self.balance -= 2 * fee  ->  pass": "caught"}


@pytest.mark.parametrize(
    ("folder", "arguments", "message"),
    [
        ("tests", "", "root of the checkout"),
        (".", "--changed nothing", "needs a commit"),
        (".", "--survivors missing", "earlier run"),
        (".", "--survivors /dev/null", "is empty"),
        (".", "--count -1", "at least 1"),
        (".", "--budget -1", "negative"),
        (".", "--sources .", "matches nothing"),
        (".", "--sources tests", "below src"),
    ],
)
def test_bad_arguments_are_usage_errors(project, monkeypatch, capsys, folder, arguments, message):
    monkeypatch.chdir(project / folder)
    monkeypatch.setattr(sys, "argv", ["mutation", "ipam", *arguments.split()])
    with pytest.raises(SystemExit, match="2"):
        parse_arguments()
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("kill", "number"),
    [
        ("kill", signal.SIGTERM),
        ("killpg", signal.SIGINT),
        pytest.param("kill", signal.SIGINT, marks=pytest.mark.release),
        pytest.param("killpg", signal.SIGTERM, marks=pytest.mark.release),
    ],
)
def test_an_interrupted_run_leaves_no_process_and_no_file(project, kill, number):
    began, temporary = project / "began", project / ".tmp"
    temporary.mkdir()
    test = f"import os, time\ndef test_slow():\n    os.mkdir({str(began)!r})\n    time.sleep(90)\n"
    (project / "tests/test_bank.py").write_text(test)
    with subprocess.Popen(
        [sys.executable, "-m", "campaigns.mutation", "--sources", "src", "--tests", "tests"],
        cwd=project,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[1]), "TMPDIR": str(temporary)},
        stderr=subprocess.PIPE,
        start_new_session=True,
    ) as command:
        while not began.exists():
            assert command.poll() is None
            time.sleep(0.05)
        children = psutil.Process(command.pid).children(recursive=True)
        getattr(os, kill)(command.pid, number)
        assert b"Traceback" not in command.communicate(timeout=60)[1]
    assert command.returncode == 128 + number
    assert not [child for child in children if child.is_running()]
    assert not list(temporary.iterdir())


def test_tests_that_cannot_be_collected_give_no_verdict(project):
    (project / "tests/test_bank.py").write_text("import no_such_module\n")
    status, _, verdicts = mutate(project)
    assert (status, verdicts) == (2, {})
