"""The manual lists the keys of the code; ``--rewrite`` updates them."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from pyswarm.compose.files import FILE
from pyswarm.compose.keys import Ignored, Key, Keys, RejectedKey

ROOT = Path(__file__).parents[3]
TABLES = re.compile(r"(?<=<!-- keys -->\n).*?(?=<!-- end of keys -->)", re.DOTALL)
HEADINGS = {
    "Top-level keys": {key: one for key, one in FILE.items() if key != "services"},
    "Service keys": FILE["services"].keys,  # type: ignore[union-attr]
}


def others(keys: Keys, kind: type, path: str = "") -> Iterator[str]:
    for name, key in keys.items():
        if isinstance(key, kind):
            yield path + name
        elif isinstance(key, Key):
            yield from others(key.keys, kind, f"{path}{name}.")


def rows_by_parent(keys: Keys, root: str) -> list[str]:
    """Return a row for each key that has subkeys. Keys with the same subkeys share one."""
    parents: dict[str, list[str]] = {}

    def visit(keys: Keys, path: tuple[str, ...]) -> None:
        if supported := {name: key for name, key in keys.items() if isinstance(key, Key)}:
            names = ", ".join(f"`{name}`" for name in sorted(supported))
            parents.setdefault(names, []).append(f"`{'.'.join(path)}`" if path else root)
            for name, key in supported.items():
                visit(key.keys, (*path, name))

    visit(keys, ())
    return [f"| {', '.join(paths)} | {names} |" for names, paths in parents.items()]


def manual_tables() -> str:
    lines = [""]
    roots = ("The file, beside `services`", "A service")
    for (heading, keys), root in zip(HEADINGS.items(), roots, strict=True):
        found = rows_by_parent(keys, root)
        lines += [f"### {heading}", "", "| In | Supported keys |", "| --- | --- |", *found, ""]
    lines += ["### Other keys", ""]
    for introduction, kind in (
        ("These keys are ignored, with a warning that says what to do instead:", Ignored),
        ("These keys are rejected:", RejectedKey),
    ):
        names = {f"`{name}`": None for keys in HEADINGS.values() for name in others(keys, kind)}
        lines += [textwrap.fill(f"{introduction} {', '.join(names)}.", 130), ""]
    return "\n".join(lines) + "\n"


def test_documentation_lists_the_supported_keys(rewrite: bool) -> None:
    path = ROOT / "docs" / "reference" / "compose.md"
    page = path.read_text(encoding="utf-8")
    if rewrite:
        path.write_text(TABLES.sub(lambda _: manual_tables(), page), encoding="utf-8")
    else:
        assert TABLES.findall(page) == [manual_tables()], "other keys: run .ci/regenerate"
