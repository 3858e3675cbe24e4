"""The tutorial works when it is typed into ``python -m asyncio``, and prints what it shows."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from support.documented import BLOCK, place_of, previous_case, versions
from support.macos import MACOS_PYTHON
from support.swarms import free_ports

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform == "win32", reason="its tasks are processes"),
]


TODAYS, *RELEASED = versions("docs/tutorial.md")


@pytest.mark.parametrize("page", [TODAYS, *(previous_case(place_of(one), one) for one in RELEASED)])
def test_tutorial_prints_the_documented_output(page: Path, tmp_path: Path) -> None:
    follow(page, [sys.executable], tmp_path)


def test_tutorial_works_on_macos_with_the_addresses_that_it_adds(tmp_path, monkeypatch) -> None:
    aliases = re.findall(r"^sudo ifconfig lo0 alias (.*)", TODAYS.read_text("utf-8"), re.M)
    monkeypatch.setenv("ALIASES", " ".join(aliases))
    monkeypatch.delenv("PYSWARM_HOST_NETWORK", raising=False)
    follow(TODAYS, MACOS_PYTHON, tmp_path)


def follow(page: Path, python: list[str], tmp_path: Path) -> None:
    text = page.read_text(encoding="utf-8").replace("8080", str(free_ports(1)[0]))
    typed = "\n".join(BLOCK.findall(text)) + "\n"
    command = [*python, "-m", "asyncio"]
    env = os.environ | {"PYTHONSTARTUP": str(Path(__file__).with_name("prompt_on_a_pipe.py"))}
    done = subprocess.run(
        command, input=typed, capture_output=True, text=True, cwd=tmp_path, env=env, timeout=300
    )
    assert "Traceback" not in done.stderr and "Error" not in done.stderr, done.stderr
    printed = re.sub(r"(>>>|\.\.\.) (import asyncio\n)?", "", done.stdout)
    shown = "".join(re.findall(r"^```text\n(.*?)^```", text, re.S | re.M))
    assert printed.strip() == shown.strip(), done.stderr
    assert list(tmp_path.iterdir()) == []
