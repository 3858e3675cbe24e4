"""The manual lists the keys of the code; ``--rewrite`` updates them."""

from __future__ import annotations

import re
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


def others(keys: Keys, kind: type, path: str = "") -> Iterator[tuple[str, str]]:
    for name, key in keys.items():
        if isinstance(key, kind):
            yield path + name, key.instead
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
    for heading, kind in (
        ("Ignored keys (with a warning)", Ignored),
        ("Rejected keys", RejectedKey),
    ):
        by_advice: dict[str, dict[str, None]] = {}
        for keys in HEADINGS.values():
            for name, advice in others(keys, kind):
                by_advice.setdefault(advice, {})[f"`{name}`"] = None
        found = [f"| {', '.join(names)} | {advice} |" for advice, names in by_advice.items()]
        lines += [
            f"### {heading}",
            "",
            "| Key | What to do instead |",
            "| --- | --- |",
            *found,
            "",
        ]
    return "\n".join(lines) + "\n"


def test_documentation_lists_the_supported_keys(rewrite: bool) -> None:
    path = ROOT / "docs" / "reference" / "compose.md"
    page = path.read_text(encoding="utf-8")
    if rewrite:
        path.write_text(TABLES.sub(lambda _: manual_tables(), page), encoding="utf-8")
    else:
        assert TABLES.findall(page) == [manual_tables()], "other keys: run .ci/regenerate"
