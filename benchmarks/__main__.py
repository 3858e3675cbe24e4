"""The entry point of all benchmarks.

    python benchmarks                   lists them, by subject
    python benchmarks NAME --help       describes the workload and the options of one
    python benchmarks NAME [OPTIONS]    runs it

Every benchmark prints a table. With ``--json`` it prints one JSON object with the same rows.
"""

from __future__ import annotations

import ast
import runpy
import sys
from itertools import groupby
from pathlib import Path

from harness import processes


def benchmarks() -> dict[str, Path]:
    """Return the file of each benchmark. Every folder except ``harness`` is a subject."""
    paths = sorted(Path(__file__).parent.glob("*/[a-z]*.py"))
    return {path.stem: path for path in paths if path.parent.name != "harness"}


def summary(path: Path) -> str:
    """Return the first line of a benchmark's docstring, without importing it."""
    return (ast.get_docstring(ast.parse(path.read_bytes())) or "").partition("\n")[0]


def main() -> None:
    name = sys.argv.pop(1) if len(sys.argv) > 1 else "--help"
    if name == processes.CALL:
        processes.call(*sys.argv[1:])
    elif name in ("-h", "--help"):
        print(__doc__, end="")
        for subject, paths in groupby(benchmarks().values(), lambda path: path.parent.name):
            print(f"\n[{subject}]")
            for path in paths:
                print(f"{path.stem:18}{summary(path)}")
    elif path := benchmarks().get(name):
        runpy.run_module(f"{path.parent.name}.{name}", run_name="__main__", alter_sys=True)
    else:
        raise SystemExit(f"There is no benchmark {name!r}. `python benchmarks` lists them.")


if __name__ == "__main__":
    main()
