"""Checks the types of every Python example in the README, the manual and ``examples/``.

Run it as ``PYTHONPATH=tests python -m tidy.example_types``. Each example becomes a file that keeps
the line numbers of its page, and mypy and pyright check it as a user's project would: also inside
functions without annotations, but without demanding any.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

from support.documented import BLOCK, CONTINUED, ONE_PROGRAM, ROOT, awaits

WORK = ROOT / "build" / "ci" / "example-types"
CONTINUES = re.compile(r"<!-- continued -->\n+$")

GIVEN = "import pyswarm, typing; cluster = typing.cast(pyswarm.Cluster, ...)"
GIVEN += "; import pyswarm.testing; swarm = typing.cast(pyswarm.testing.LocalSwarm, ...)"
GIVEN += "; my_authority = typing.cast(typing.Any, ...)"
"""Defines the names that an example may take for granted."""


def as_module(program: str) -> str:
    """Return a program as a valid module. This replaces two of the blank lines before it."""
    if not awaits(program) and "my_authority(" not in program:
        return program
    return f"{GIVEN}\nasync def example():\n{textwrap.indent(program[2:], '    ')}"


def programs(page: Path) -> Iterator[str]:
    """Yield the programs of a page, with blank lines in place of the text around them."""
    text = page.read_text(encoding="utf-8")
    sections = [range(*found.span()) for found in CONTINUED.finditer(text)]
    program, previous = "", None
    for block in BLOCK.finditer(text):
        is_continued = (
            page.name in {*ONE_PROGRAM, "tutorial.md"}
            or (page.name == "frameworks.md" and awaits(block[1]) and awaits(program))
            or CONTINUES.search(text, 0, block.start())
            or any(previous in section and block.start() in section for section in sections)
        )
        if program and not is_continued:
            yield program
            program = ""
        program += "\n" * (text.count("\n", 0, block.start(1)) - program.count("\n")) + block[1]
        previous = block.start()
    if program:
        yield program


def main() -> int:
    shutil.rmtree(WORK / "pages", ignore_errors=True)
    (WORK / "pages").mkdir(parents=True)
    for page in (ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))):
        name = re.sub(r"\W", "_", str(page.relative_to(ROOT).with_suffix("")))
        for number, program in enumerate(programs(page), 1):
            (WORK / "pages" / f"{name}_{number}.py").write_text(as_module(program), "utf-8")
    files = [str(WORK / "pages"), *map(str, sorted(ROOT.glob("examples/*.py")))]
    # Only `.ci/run release` installs the programs that some examples adapt, such as Patroni.
    settings = {"extraPaths": [str(ROOT / "examples")], "reportMissingImports": False}
    settings["useLibraryCodeForTypes"] = False  # it would guess types where a library has no hints
    (WORK / "pyrightconfig.json").write_text(json.dumps(settings))
    mypy = ["mypy", "--config-file=", f"--cache-dir={WORK / 'cache'}", "--check-untyped-defs"]
    mypy += ["--disable-error-code=var-annotated", "--ignore-missing-imports"]
    checkers = [mypy, ["pyright", "--pythonpath", sys.executable, "--project", str(WORK)]]
    runs = [subprocess.run([sys.executable, "-m", *checker, *files]) for checker in checkers]
    return max(run.returncode for run in runs)


if __name__ == "__main__":
    sys.exit(main())
