"""The cost of ``code=``: a call of a function in an uploaded package, and in an installed one.

The package has ``--megabytes`` of Python source in files of the usual size, and the function
imports one small module of it. One node runs the variants in turns, ``--rounds`` times. The figures
are medians.
"""

from __future__ import annotations

import compileall
import itertools
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

import trio

import harness
import pyswarm
from harness import Row, row
from pyswarm import Cluster


def write_package(package: Path, size: float) -> int:
    """Fill a package with copies of pyswarm's modules, and return their number."""
    sources = itertools.cycle(sorted(Path(pyswarm.__file__).parent.rglob("*.py")))
    count = 0
    while size > 0:
        target = package / f"part{count // 20}" / f"module{count}.py"
        target.parent.mkdir(parents=True, exist_ok=True)
        size -= target.write_bytes(next(sources).read_bytes())
        count += 1
    (package / "__init__.py").write_text("def where(): return __file__")
    return count


async def measure(megabytes: float = 3.0, rounds: int = 15) -> list[Row]:
    with tempfile.TemporaryDirectory() as directory:
        stored, changed = Path(directory, "site", "shop"), Path(directory, "edited", "shop")
        files = write_package(stored, megabytes * 1e6)
        shutil.copytree(stored, changed)
        compileall.compile_file(stored / "__init__.py", quiet=1)
        sys.path.append(str(stored.parent))  # functions import as their node does
        variants = {"installed": [], "stored": [stored], "changed": [changed]}
        times: dict[str, list[float]] = {name: [] for name in variants}
        async with Cluster.init() as cluster:
            for number in range(rounds + 1):
                (changed / "edit.py").write_text("#" * 512 * number)  # it shifts the whole archive
                for name, code in variants.items():
                    began = time.perf_counter()
                    path = await cluster.call.options(code=code)("shop:where")
                    times[name].append(time.perf_counter() - began)
                    assert str(path).startswith(directory) == (not code), path
                    await trio.sleep(0.1)
    installed, warm, cold = (statistics.median(each[1:]) * 1e3 for each in times.values())
    note = f"{files} files"
    return [
        row("call, installed package", installed, "ms", note),
        row("call, stored code", warm, "ms", note),
        row("call, changed code", cold, "ms", note),
        row("stored / installed", warm / installed, "×", note),
        row("changed / installed", cold / installed, "×", note),
    ]


if __name__ == "__main__":
    harness.main(measure)
