"""Finds the files of ``code=`` in the caller's process, and packs them. The functions block.

Every call lists the tree, so that it sees edits. The files are read only if their metadata has
changed, or if the swarm lacks a part.
"""

from __future__ import annotations

import os
import stat
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path, PurePosixPath
from types import ModuleType
from typing import NamedTuple

import attrs

from pyswarm._io.ioutil.clock import wall_time
from pyswarm._io.ioutil.code_archive import Entry, write_archive
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.code import PART_BYTES, part_name
from pyswarm.model.limits import CODE_BYTES, MIB

HEADER_BYTES = 512  # what each file adds to the archive, at least
FILES_MAX = CODE_BYTES.maximum // HEADER_BYTES

ENVIRONMENT_MARKERS = ("pyvenv.cfg", "conda-meta")

TICK_S, COARSE_TICK_S = 0.02, 2.0
"""For how long a file can change again without getting a new timestamp: in general, and on a file
system that stores whole seconds."""

TREES_MAX = 1024  # the number of listings in the cache, which holds no contents

_part_names: dict[bytes, list[str]] = {}
"""The names of the parts, by the digest of the tree's listing."""


class _File(NamedTuple):
    path: str
    size: int
    mode: int
    inode: int
    modified_at: float
    changed_at: float


def part_names(code: Sequence[object]) -> list[str]:
    """Return the names of the archive's parts. Raises ``InvalidArgument``."""
    listed_at, files = wall_time(), _list_files(code)
    key = sha256(ascii(files).encode()).digest()
    if (names := _part_names.get(key)) is None:
        names = [name for name, _ in _pack(files)]
        if len(_part_names) >= TREES_MAX:
            _part_names.clear()
        if not any(_may_change_unnoticed(file, listed_at) for file in files.values()):
            _part_names[key] = names
    return names


def pack(code: Sequence[object]) -> list[tuple[str, bytes]]:
    """Return the uncompressed parts of the archive with their names. Raises ``InvalidArgument``."""
    return _pack(_list_files(code))


def _may_change_unnoticed(file: _File, now: float) -> bool:
    tick = COARSE_TICK_S if file.changed_at.is_integer() else TICK_S
    return abs(now - file.changed_at) < tick


def _pack(files: dict[str, _File]) -> list[tuple[str, bytes]]:
    parents = {name.rpartition("/")[0] for name in files}
    directories = {path for name in parents for path in PurePosixPath(name, "file").parents[:-1]}
    entries = dict.fromkeys(map(str, directories), Entry())
    with _read_errors():
        for name, file in files.items():
            if name in entries:
                raise InvalidArgument(f"code has {name} as a directory and as the file {file.path}")
            entries[name] = Entry(Path(file.path).read_bytes(), bool(file.mode & stat.S_IXUSR))
    archive = write_archive(entries)
    _check_size(len(archive), files)
    parts = (archive[at : at + PART_BYTES] for at in range(0, len(archive), PART_BYTES))
    return [(part_name(part), part) for part in parts]


def _list_files(code: Sequence[object]) -> dict[str, _File]:
    """Return the files by their names in the archive."""
    files: dict[str, _File] = {}
    for item in code:
        is_empty = True
        with _read_errors():
            for name, file in (found for root in _roots(item) for found in _walk(*root)):
                is_empty = False
                if (other := files.setdefault(name, file)).path != file.path:
                    raise InvalidArgument(f"code has {name} twice: {other.path} and {file.path}")
                if len(files) > FILES_MAX:  # the tree may be a whole disk
                    break
        if is_empty:
            hint = "hidden files, __pycache__ and virtual environments are left out"
            raise InvalidArgument(f"the code {shown(item)} has no files", hint=hint)
    _check_size(sum(file.size + HEADER_BYTES for file in files.values()), files)
    return files


def _roots(item: object) -> list[tuple[str, str]]:
    """Return the paths of a module or path, each with its name in the archive."""
    if isinstance(item, ModuleType):
        top = sys.modules.get(item.__name__.partition(".")[0], item)
        if hasattr(top, "__path__"):
            return [(os.path.realpath(path), top.__name__) for path in top.__path__]
        item = getattr(top, "__file__", None) or item
    if not isinstance(item, str | os.PathLike) or item == "" or "\0" in os.fsdecode(item):
        raise InvalidArgument(f"code must be a module with a file, or a path, not {shown(item)}")
    path = os.path.abspath(os.path.expanduser(os.fsdecode(item)))
    is_importable = os.path.isfile(path) or os.path.exists(os.path.join(path, "__init__.py"))
    return [(os.path.realpath(path), os.path.basename(path) if is_importable else "")]


def _walk(path: str, name: str) -> Iterator[tuple[str, _File]]:
    """Yield the files at and below a path, without hidden ones, caches and virtual environments."""
    info = os.lstat(path)
    if stat.S_ISREG(info.st_mode):
        times = info.st_mtime, info.st_ctime
        yield name, _File(path, info.st_size, info.st_mode, info.st_ino, *times)
    elif not stat.S_ISDIR(info.st_mode):
        raise InvalidArgument(
            f"code cannot contain a symbolic link or a special file: {path}",
            hint="replace it with a copy, or name only the packages that tasks need",
        )
    elif set(children := os.listdir(path)).isdisjoint(ENVIRONMENT_MARKERS):
        for child in sorted(children):
            if not child.startswith(".") and child != "__pycache__":
                yield from _walk(f"{path}{os.sep}{child}", f"{name}/{child}".lstrip("/"))


def _check_size(size: int, files: dict[str, _File]) -> None:
    """Refuse too much code, and name the deepest path that holds most of it."""
    if size <= CODE_BYTES.maximum:
        return
    sizes: Counter[str] = Counter()
    for name, file in files.items():
        path = file.path
        for _ in name.split("/"):
            sizes[path] += file.size + HEADER_BYTES
            path = os.path.dirname(path)
    half = max(sizes.values()) / 2
    largest = max((path for path in sizes if sizes[path] > half), key=len)
    hint = f"{largest} takes {sizes[largest] / MIB:.1f} MiB; {CODE_BYTES.hint}"
    raise attrs.evolve(CODE_BYTES, hint=hint).error(size)


@contextmanager
def _read_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise InvalidArgument(f"code cannot be read: {error.filename}: {error.strerror}") from None
    except UnicodeEncodeError as error:
        raise InvalidArgument(f"code: the path {error.object!a} cannot be encoded") from None
