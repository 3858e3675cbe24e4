"""``pyswarm daemon``: what its options mean, and which are refused before anything runs."""

from __future__ import annotations

from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from pyswarm.cli.commands import pyswarm
from pyswarm.cli.daemon import capacity, executor_maker, images, resources
from pyswarm.cli.options import pairs
from pyswarm.model import GenericResource


def test_label_options_are_parsed_as_pairs() -> None:
    assert pairs(("a=b", "c", "d=e=f"), "--label") == {"a": "b", "c": "", "d": "e=f"}
    with pytest.raises(click.BadParameter):
        pairs(("=x",), "--label")


def test_generic_resource_options_are_parsed() -> None:
    assert resources(("gpu=2", "disk=A", "disk=B")) == (
        GenericResource("gpu", count=2),
        GenericResource("disk", names=("A", "B")),
    )


@pytest.mark.parametrize(
    "given", [("gpu",), ("=2",), ("gpu=",), ("gpu=1", "gpu=2"), ("g=1", "g=A")]
)
def test_malformed_generic_resources_are_rejected(given: tuple[str, ...]) -> None:
    with pytest.raises(click.BadParameter):
        resources(given)


def test_executor_reports_the_configured_generic_resources(tmp_path: Path) -> None:
    executor = executor_maker(tmp_path, resources(("gpu=2",)), {})()
    assert executor.describe().resources.generic == (GenericResource("gpu", count=2),)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--host", "tcp://192.0.2.1:2375"], "TCP is for loopback addresses only"),
        (["--host", "nothing"], "cannot listen at 'nothing'"),
        (["--label", "=x"], "has no key"),
        (["--executor", "nothing"], "'nothing' is not"),
        (["--cpus", "0"], "greater than 0"),
        (["--memory", "much"], "invalid size"),
        (["--hostname", ""], "must not be empty"),
        (["--control", "x" * 200], "AF_UNIX path too long"),
        (["--state-dir", f"{__file__}/a"], f"cannot write the state directory {__file__}/a: Not"),
    ],
)
def test_invalid_options_are_rejected_before_startup(
    tmp_path: Path, options: list[str], words: str
) -> None:
    state_dir = str(tmp_path / "a")
    result = CliRunner().invoke(pyswarm, ["daemon", "--state-dir", state_dir, *options])
    assert result.exit_code in (1, 2)
    assert words in result.output
    assert not (tmp_path / "a" / "control.sock").exists()


def test_image_options_map_names_to_commands() -> None:
    found = images(("nginx=sleep 'a b'", "busybox="))
    assert found["nginx"].command == ("sleep", "a b")
    assert found["busybox"].command == ()
    for wrong in ("nginx", "=sleep", "nginx=sleep 'a"):
        with pytest.raises(click.BadParameter):
            images((wrong,))


def test_executor_offers_the_configured_capacity(tmp_path: Path) -> None:
    amounts = capacity({"cpus": "1.5", "memory": "2G"})
    offered = executor_maker(tmp_path, (), {}, "", False, *amounts)().describe().resources
    assert (offered.nano_cpus, offered.memory_bytes) == (1_500_000_000, 2 << 30)
