"""The entry point of all benchmarks.

    python benchmarks                   lists them
    python benchmarks NAME --help       describes the workload and the options of one
    python benchmarks NAME [OPTIONS]    runs it, as does `python benchmarks/NAME.py`

Every benchmark prints a table. With ``--json`` it prints one JSON object with the same rows.
"""

from __future__ import annotations

import ast
import runpy
import sys
from pathlib import Path

from harness import processes


def summaries() -> dict[str, str]:
    """Return the first line of each benchmark's docstring, without importing it."""
    return {
        path.stem: (ast.get_docstring(ast.parse(path.read_bytes())) or "").partition("\n")[0]
        for path in sorted(Path(__file__).parent.glob("[a-z]*.py"))
    }


def main() -> None:
    name = sys.argv.pop(1) if len(sys.argv) > 1 else "--help"
    if name == processes.CALL:
        processes.call(*sys.argv[1:])
    elif name in ("-h", "--help"):
        print(__doc__)
        for benchmark, summary in summaries().items():
            print(f"{benchmark:18}{summary}")
    elif name in summaries():
        runpy.run_module(name, run_name="__main__", alter_sys=True)
    else:
        raise SystemExit(f"There is no benchmark {name!r}. `python benchmarks` lists them.")


if __name__ == "__main__":
    main()
