"""Finds an imported package on disk, and the other files of the distribution that installed it.

Metadata directories are read directly, because ``importlib.metadata`` does not tell their paths.
"""

from __future__ import annotations

import csv
import json
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import accumulate
from pathlib import Path
from types import ModuleType
from urllib.parse import unquote, urlsplit

from pyswarm._api.sdk.workloads.code_exclusions import looks_secret
from pyswarm._io.host.interpreter import import_path
from pyswarm._io.host.paths import is_file

METADATA_FILES = ("METADATA", "PKG-INFO", "WHEEL", "entry_points.txt", "top_level.txt")
"""The others differ between installations of one release, and ``direct_url.json`` can contain a
password."""


def module_roots(module: ModuleType) -> list[tuple[str, str]]:
    """Return the paths of a module's top-level package, each with its name in the archive."""
    roots: list[tuple[str, str]] = []
    # An editable install may keep a subpackage outside the directories of its namespace package.
    for name in accumulate(module.__name__.split("."), "{}.{}".format):
        package, target = sys.modules.get(name, module), name.replace(".", "/")
        found = [(path, target) for path in getattr(package, "__path__", ()) if os.path.isdir(path)]
        if (file := getattr(package, "__file__", None)) and not found:
            directory, base = os.path.split(file)
            beside = target[: target.rfind("/") + 1] + base
            found = [(directory, target) if base == "__init__.py" else (file, beside)]
        for path, target in found:
            if not any(Path(path).resolve().is_relative_to(root) for root, _ in roots):
                roots.append((os.path.realpath(path), target))
        if file:
            break
    return roots


def distribution_files(path: str, name: str) -> Iterator[tuple[str, str]]:
    """Yield the paths and names of what was installed together with one of :func:`module_roots`:
    metadata, bundled libraries, other top-level modules, and the package's hidden files."""
    site = Path(path).parent
    owners = [info for info in _metadata_directories(site) if _has_installed(info, name)]
    for info in owners:
        for row in csv.reader(_read(info / "RECORD").splitlines()):
            if row and _is_companion(row[0], name) and is_file(site / row[0]):
                yield str(site / row[0]), row[0]
    for info in owners or _editable_owners(Path(path), name):
        if not owners or info.suffix == ".egg-info":
            yield from _editable_companions(info, Path(path))
        for file in METADATA_FILES:
            if is_file(info / file):
                yield str(info / file), f"{info.name}/{file}"


def installed_names(directory: str) -> set[str]:
    """Return the entries of a directory that a package installer has written."""
    infos = [one for one in _metadata_directories(Path(directory)) if one.suffix == ".dist-info"]
    rows = (row for info in infos for row in csv.reader(_read(info / "RECORD").splitlines()))
    return {row[0].partition("/")[0] for row in rows if row}


def is_installed(path: str) -> bool:
    """Return whether a path belongs to an installed distribution, rather than to a project."""
    item = Path(path)
    return not {"site-packages", "dist-packages"}.isdisjoint(item.parts) or any(
        one.name in installed_names(str(one.parent)) for one in (item, *item.parents)
    )


def _is_companion(recorded: str, package: str) -> bool:
    top, *_ = parts = recorded.split("/")
    if {"", ".", "..", "__pycache__"} & {*parts} or top == "bin":
        return False
    if top.endswith((".dist-info", ".pth")):
        return False
    return not looks_secret(recorded) if "/." in f"/{recorded}" else top != package


def _has_installed(info: Path, name: str) -> bool:
    if record := _read(info / "RECORD"):
        return any(f"\n{name}{end}" in f"\n{record}" for end in "/,")
    return _top_level(name) in _read(info / "top_level.txt").split()


def _editable_owners(path: Path, name: str) -> list[Path]:
    """Return the metadata of the innermost editable project that contains a path, if any."""
    projects: dict[Path, Path] = {}
    for site in map(Path, import_path()):
        for info in _metadata_directories(site):
            with suppress(ValueError, LookupError, TypeError):  # it is not an editable install
                origin = json.loads(_read(info / "direct_url.json"))
                names = _read(info / "top_level.txt").split()
                if origin["dir_info"]["editable"] and (not names or _top_level(name) in names):
                    projects.setdefault(Path(unquote(urlsplit(origin["url"]).path)).resolve(), info)
    return [projects[parent] for parent in (path, *path.parents) if parent in projects][:1]


def _editable_companions(info: Path, package: Path) -> Iterator[tuple[str, str]]:
    """Yield the libraries and declared modules beside a package that no ``RECORD`` lists."""
    declared = {*_read(info / "top_level.txt").split()} - {"test", "tests"}
    libraries = f"{info.name.partition('-')[0]}.libs"
    for path in sorted({*package.parent.iterdir()} - {package}):
        is_module = path.suffix in (".py", ".so") or os.path.exists(path / "__init__.py")
        if path.name == libraries or (is_module and _top_level(path.name) in declared):
            yield str(path), path.name


def _top_level(name: str) -> str:
    return name.partition("/")[0].partition(".")[0]


def _metadata_directories(site: Path) -> list[Path]:
    try:
        names = sorted(os.listdir(site))
    except OSError:  # the import system skips such entries too
        return []
    return [site / name for name in names if name.endswith((".dist-info", ".egg-info"))]


def _read(path: Path) -> str:
    try:
        return path.read_text("utf-8", "surrogateescape")
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return ""
