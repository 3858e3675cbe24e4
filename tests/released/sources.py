"""A minimal copy of a release's package: the code that a node needs, without its prose.

    python tests/released/sources.py /tmp/COMMIT/src sources.tar.xz

``test_mixed_versions.py`` runs it beside today's package.
"""

from __future__ import annotations

import ast
import io
import lzma
import sys
import tarfile
from pathlib import Path

NOT_NEEDED = {"cli", "sim", "testing"}


def without_prose(text: str) -> bytes:
    """The code alone: no comments, no docstrings."""
    tree = ast.parse(text)
    for node in ast.walk(tree):
        body = getattr(node, "body", None)
        if isinstance(body, list):
            kept = [one for one in body if not _is_prose(one)]
            node.body = kept or [ast.Pass()]  # type: ignore[attr-defined]
    return ast.unparse(tree).encode()


def _is_prose(node: ast.AST) -> bool:
    is_constant = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_constant and isinstance(node.value.value, str)  # type: ignore[attr-defined]


def main(source: str, target: str) -> None:
    preset = 9 | lzma.PRESET_EXTREME
    with tarfile.open(target, "w:xz", preset=preset) as archive:
        for path in sorted(Path(source).rglob("*.py")):
            name = path.relative_to(source)
            if not NOT_NEEDED & set(name.parts):
                data = without_prose(path.read_text(encoding="utf-8"))
                entry = tarfile.TarInfo(str(name))
                entry.size = len(data)
                archive.addfile(entry, io.BytesIO(data))


if __name__ == "__main__":
    main(*sys.argv[1:])
