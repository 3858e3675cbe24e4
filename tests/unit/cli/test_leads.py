"""Commands that users know from docker and kubectl work, or their error names ours."""

import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyswarm import __version__
from pyswarm.cli import PACKAGES
from pyswarm.cli.commands import pyswarm
from pyswarm.cli.leads import LEADS
from pyswarm.cli.options import Seconds


def run(line, *more):
    result = CliRunner().invoke(pyswarm, [*line.split(), *more])
    return result.exit_code, result.output


@pytest.mark.parametrize("line", LEADS)
def test_an_unknown_command_or_option_gets_its_lead_and_no_guess(line):
    code, output = run(line)
    assert code == 2 and output.endswith(f"{LEADS[line]}\n")


@pytest.mark.parametrize("names", ["", "service", "service create", "info"])
def test_the_command_help_prints_the_same_as_the_option(names):
    assert run(f"help {names}") == (0, run(f"{names} --help")[1])


def test_help_refuses_an_unknown_command():
    code, output = run("help status nope")
    assert code == 2 and "No such command 'nope'" in output


def test_version_needs_no_swarm():
    assert run("version") == (0, f"pyswarm, version {__version__}\n")


def test_a_timeout_may_have_a_unit():
    assert Seconds()("1m30s") == Seconds()("90") == 90


def test_a_comment_in_a_secret_file_is_reported_with_its_line(tmp_path):
    (file := tmp_path / "secret").write_text(f"{'s' * 32}\n\n# production\n")
    code, output = run("backups", str(tmp_path), "--secret-file", str(file))
    assert code == 1 and "secret:3: the secret has 12 characters" in output


def test_missing_packages_are_named_with_the_versions_of_the_extra():
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text("utf-8"))
    assert {*PACKAGES.values()} == {*project["project"]["optional-dependencies"]["cli"]}
