"""Finds the files of ``code=`` in the caller's process, and packs them. The functions block.

Every call lists the tree, so that it sees edits. The files are read only if their metadata has
changed, or if the swarm lacks a part.
"""

from __future__ import annotations

import logging
import os
import re
import stat
import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache, lru_cache
from hashlib import sha256
from pathlib import Path, PurePosixPath
from types import ModuleType
from typing import NamedTuple
from zipfile import BadZipFile, ZipFile
from zipimport import zipimporter

import attrs

from pyswarm._api.sdk.workloads.code_exclusions import (
    ENVIRONMENT_MARKERS,
    check_not_swarm_state,
    holds_swarm_state,
    is_archived_state,
    looks_secret,
)
from pyswarm._api.sdk.workloads.code_packages import (
    distribution_files,
    installed_names,
    is_installed,
    module_roots,
)
from pyswarm._api.sdk.workloads.ignore_files import IGNORE_FILE, IgnoreRules
from pyswarm._io.clock import wall_time
from pyswarm._io.host.code_archive import Entry, write_parts
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.rules.limits import CODE_BYTES, MIB
from pyswarm.model.settings.code import PART_BYTES, part_name, startup_conflict

logger: logging.Logger = logging.getLogger("pyswarm")

HEADER_BYTES = 512  # what each file adds to the archive, at least
FILES_MAX = CODE_BYTES.maximum // HEADER_BYTES

_WHEEL_LIBRARY = re.compile(r"^[^/]+\.data/(pure|plat)lib/")  # installed at the top level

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
    member: str = ""
    """The file's name in the wheel at ``path``, if it comes from one."""
    companion_of: str = ""
    """The path of the module whose distribution has brought the file along, if that is so."""
    may_be_key: bool = True
    """Whether the caller has named the file, or it belongs to a distribution."""


def list_code(code: Sequence[ModuleType | str | os.PathLike[str]]) -> list[tuple[str, int]]:
    """Return the files that ``code=`` would ship, as sorted pairs of a path and a size in bytes.

    The paths are relative to the task's ``PYSWARM_CODE_DIR``. This function needs no swarm, and
    also lists code that is too large to ship. Raises ``InvalidArgument`` for an invalid item.
    """
    if not isinstance(code, list | tuple):
        raise InvalidArgument(f"code must be a list of modules and paths, not {shown(code)}")
    return sorted((name, file.size) for name, file in _list_files(code).items())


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
    _check_size(files)
    parents = {name.rpartition("/")[0] for name in files}
    directories = {path for name in parents for path in PurePosixPath(name, "file").parents[:-1]}
    entries = dict.fromkeys(map(str, directories), Entry())
    suspects = []
    with ExitStack() as stack:
        open_wheel = cache(lambda path: stack.enter_context(ZipFile(path)))
        for name, file in files.items():
            if name in entries:
                raise InvalidArgument(f"code has {name} as a directory and as the file {file.path}")
            with _read_errors(path := file.path):
                data = (
                    open_wheel(path).read(file.member) if file.member else Path(path).read_bytes()
                )
            entries[name] = Entry(data, bool(file.mode & stat.S_IXUSR))
            if not file.may_be_key and looks_secret(name, data):
                suspects.append(path)
    if suspects:
        raise InvalidArgument(
            "code includes files that look like private keys, credentials or env files, which "
            f"whoever may read configs could read: {', '.join(map(repr, suspects))}",
            hint=f"list them in .gitignore or {IGNORE_FILE}, and give tasks a secret instead; to "
            f"ship such a file, write `!NAME` in {IGNORE_FILE}",
        )
    parts = write_parts(entries, PART_BYTES)
    _check_size(files, sum(map(len, parts)))
    if conflict := startup_conflict(files):  # harmless unless the command runs Python
        _warn_once(conflict)
    return [(part_name(part), part) for part in parts]


@lru_cache(TREES_MAX)
def _warn_once(message: str) -> None:
    logger.warning("%s", message)


def _list_files(code: Sequence[object]) -> dict[str, _File]:
    """Return the files by their names in the archive."""
    files: dict[str, _File] = {}
    implied: dict[str, _File] = {}  # these give way to the files that the caller has named
    for item in code:
        is_empty = True
        with _read_errors(item):
            for root, root_name in _roots(item):
                check_not_swarm_state(root)
                for name, file in _files_of(root, root_name):
                    is_empty = False
                    if (other := files.setdefault(name, file)).path != file.path:
                        raise InvalidArgument(
                            f"code has {name} twice: {other.path} and {file.path}"
                        )
                    if file.may_be_key:
                        files[name] = file
                    if len(files) > FILES_MAX:  # the tree may be a whole disk
                        _check_size(files)
                if isinstance(item, ModuleType):
                    for path, name in distribution_files(root, root_name):
                        for companion, file in _files_of(os.path.realpath(path), name):
                            implied[companion] = file._replace(companion_of=root)
                elif root_name.lower().endswith(".whl") and root_name in files:
                    implied.update(_wheel_members(files[root_name]))
        if is_empty:
            raise InvalidArgument(
                f"the code {shown(item)} has no files",
                hint="hidden files, __pycache__, virtual environments, state directories, backups "
                f"and whatever .gitignore or {IGNORE_FILE} lists are left out; a line `!NAME` in "
                f"{IGNORE_FILE} includes a file again",
            )
    return implied | files


def _roots(item: object) -> list[tuple[str, str]]:
    """Return the paths of a module or path, each with its name in the archive."""
    if isinstance(loader := getattr(item, "__loader__", None), zipimporter):
        raise InvalidArgument(
            f"code cannot contain a module that was imported from the archive {loader.archive}",
            hint="extract the archive, and pass the path of the extracted package",
        )
    if isinstance(item, ModuleType) and (roots := module_roots(item)):
        return roots
    if not isinstance(item, str | os.PathLike) or item == "" or "\0" in os.fsdecode(item):
        raise InvalidArgument(f"code must be a module with a file, or a path, not {shown(item)}")
    path = os.path.abspath(os.path.expanduser(os.fsdecode(item)))
    is_importable = os.path.isfile(path) or os.path.exists(os.path.join(path, "__init__.py"))
    return [(os.path.realpath(path), os.path.basename(path) if is_importable else "")]


def _files_of(path: str, name: str) -> Iterator[tuple[str, _File]]:
    """Yield the files of an item of ``code``, or of another part of its distribution."""
    is_project = os.path.isdir(path) and not is_installed(path)
    rules = IgnoreRules.above(path) if is_project else IgnoreRules()
    return _walk(path, name, rules, is_project=is_project)


def _walk(
    path: str, name: str, rules: IgnoreRules, *, is_project: bool
) -> Iterator[tuple[str, _File]]:
    """Yield the files at and below a path, except for those that are left out. Only a project has
    its keys refused and its ``.gitignore`` applied: libraries contain test keys, and a virtual
    environment ignores everything."""
    info = os.lstat(path)
    if stat.S_ISREG(info.st_mode):
        if is_archived_state(path, info):
            _warn_once(f"code leaves out {path!r}, which contains a state directory or a backup.")
            return
        times = info.st_mtime, info.st_ctime
        file = _File(path, info.st_size, info.st_mode, info.st_ino, *times)
        yield name, file._replace(may_be_key=rules.names(path)) if is_project else file
        return
    if not stat.S_ISDIR(info.st_mode):
        raise InvalidArgument(
            f"code cannot contain a symbolic link or a special file: {path}",
            hint=f"replace it with a copy, or list it in a {IGNORE_FILE} file",
        )
    children = {entry.name: entry for entry in os.scandir(path)}
    if children.keys() & ENVIRONMENT_MARKERS or holds_swarm_state(path, children):
        return
    rules = rules.within(path, with_git=is_project)
    has_installs = is_project and any(child.endswith(".dist-info") for child in children)
    installed = installed_names(path) if has_installs else ()
    for child, entry in sorted(children.items()):
        if child != IGNORE_FILE and child.lower().removesuffix(".txt") == IGNORE_FILE:
            raise InvalidArgument(f"{entry.path!r} would have no effect; name it {IGNORE_FILE}")
        is_own = is_project and child not in installed
        if not rules.excludes(entry.path, entry.is_dir(follow_symlinks=False), with_git=is_own):
            yield from _walk(entry.path, f"{name}/{child}".lstrip("/"), rules, is_project=is_own)


def _wheel_members(wheel: _File) -> Iterator[tuple[str, _File]]:
    """Yield the files in a wheel, under the names that they have once it is installed."""
    with ZipFile(wheel.path) as archive:
        members = [member for member in archive.infolist() if not member.is_dir()]
    identity = wheel.inode, wheel.modified_at, wheel.changed_at
    for member in members:
        name, mode = _WHEEL_LIBRARY.sub("", member.filename), member.external_attr >> 16
        if {"", ".", ".."} & {*name.split("/")}:
            raise BadZipFile(f"its entry {shown(name)} is not allowed")
        yield name, _File(wheel.path, member.file_size, mode, *identity, member.filename)


def _check_size(files: dict[str, _File], archive_bytes: int = 0) -> None:
    """Refuse too much code, and name the deepest path that holds most of it."""
    size = archive_bytes or sum(file.size + HEADER_BYTES for file in files.values())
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
    within = (file for file in files.values() if Path(file.path).is_relative_to(largest))
    advice = CODE_BYTES.hint
    if (module := min(file.companion_of for file in within)) != "":
        advice = f"it was installed with {module}; pass that path to ship the module alone"
    hint = f"{largest} takes {sizes[largest] / MIB:.1f} MiB; {advice}"
    raise attrs.evolve(CODE_BYTES, hint=hint).error(size)


@contextmanager
def _read_errors(item: object) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise InvalidArgument(f"code cannot be read: {error.filename}: {error.strerror}") from None
    except (BadZipFile, zlib.error) as error:
        raise InvalidArgument(f"the code {item} is not a valid wheel: {error}") from None
    except UnicodeEncodeError as error:
        raise InvalidArgument(f"code: the path {error.object!a} cannot be encoded") from None
