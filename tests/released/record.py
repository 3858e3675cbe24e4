"""Records a release, so that later commits can be checked against it. Run it before the
format is raised.

    PYTHONPATH=tests python -m released.record COMMIT

This creates a folder beside this script, named after the commit:

* ``shown.json``, ``README.md``, ``docs`` and ``examples``: what the release's manual shows;
* ``verbs.pyi`` and ``socket_values.txt``: its control protocol;
* ``stored.tar.xz``, ``parts.tar.xz`` and ``fields.json``: what it stores;
* ``sources.tar.xz``: its code.

Only the last four are needed once a release has a successor, so the rest is deleted from the other
folders. Afterwards, list the commit in ``releases.py``, and remove the entries of ``breaks.toml``.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from pyswarm.model.encoding.formats import FORMAT
from released import interfaces
from released.manual import Manual
from support.documented import BLOCK, CONTINUED, OWN_TESTS

HERE = Path(__file__).parent
KEPT = {"stored.tar.xz", "parts.tar.xz", "sources.tar.xz", "fields.json"}


def main(commit: str) -> None:
    folder = HERE / commit
    with TemporaryDirectory() as tree:
        archive = subprocess.check_output(["git", "archive", commit], cwd=HERE.parents[1])
        subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
        folder.mkdir()
        # These programs import the release's package, and not that of the checkout.
        env = {**os.environ, "PYTHONPATH": os.pathsep.join([f"{tree}/src", str(HERE.parent)])}
        record = "import sys, released.record as r; r.record_interfaces(*map(r.Path, sys.argv[1:]))"
        for arguments in (
            ["-c", record, tree, str(folder)],
            ["-m", "released.stored", str(folder / "stored.tar.xz")],
            ["-m", "released.parts", str(FORMAT), str(folder / "parts.tar.xz")],
            ["-m", "released.sources", f"{tree}/src", str(folder / "sources.tar.xz")],
        ):
            subprocess.run([sys.executable, *arguments], env=env, check=True)
    for other in {path.parent for path in HERE.glob("*/fields.json")} - {folder}:
        for path in other.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            elif path.name not in KEPT:
                path.unlink()


def record_interfaces(tree: Path, folder: Path) -> None:
    """Record the manual and the protocol of ``tree``, whose package must be the imported one."""
    files = {
        "shown.json": json.dumps(Manual(tree).shown(), indent=1),
        "verbs.pyi": "\n".join(interfaces.verbs()),
        "socket_values.txt": "\n".join(interfaces.socket_values()),
    }
    for pattern in ("README.md", "docs/**/*.md", "examples/*.py", "examples/production/*"):
        files |= {str(path.relative_to(tree)): examples_in(path) for path in tree.glob(pattern)}
    for name, text in files.items():
        if text:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(f"{text}\n", encoding="utf-8")
    shutil.copy(tree / "tests/golden/field_numbers.json", folder / "fields.json")


def examples_in(path: Path) -> str:
    """Return the code blocks of a page, or all of a program or of a page with its own test."""
    text = path.read_text(encoding="utf-8")
    if path.suffix != ".md" or path.name in OWN_TESTS:
        return text.removesuffix("\n")
    # The headings around a continued section show which blocks form one program.
    headings = r"|^## .*?$" if CONTINUED.search(text) else ""
    pattern = BLOCK.pattern + r"|^<!-- continued -->$" + headings
    return "\n".join(one[0] for one in re.finditer(pattern, text, BLOCK.flags))


if __name__ == "__main__":
    main(*sys.argv[1:])
