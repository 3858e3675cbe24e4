"""Writes and reads the tar archive of a service's ``code``.

An archive has only directories and regular files, and lists each directory before its contents. It
depends only on the names, contents and executable bits of the files, so the same tree gives the
same archive on every machine. Names are in UTF-8.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import NamedTuple

from pyswarm.errors import InvalidArgument, shown


class Entry(NamedTuple):
    """A file in an archive, or a directory if ``data`` is None."""

    data: bytes | None = None
    is_executable: bool = True

    @property
    def mode(self) -> int:
        """The permissions, with which every user can read the entry."""
        return 0o755 if self.is_executable else 0o644


def write_archive(entries: Mapping[str, Entry], modified_at: int = 0) -> bytes:
    """Return the archive of these entries, which are given by name and all get the same time."""
    return _write(entries, modified_at)[0]


def write_parts(entries: Mapping[str, Entry], part_bytes: int) -> list[bytes]:
    """Return the archive in parts of at most ``part_bytes``, most of which survive an edit.

    A range of entries that is too large is cut before the name with the lowest digest. That choice
    does not depend on offsets, so a file that grows does not move the cuts behind it.
    """
    archive, offsets = _write(entries, 0)
    if len(archive) <= part_bytes:
        return [archive]
    offsets[-1] += 2 * tarfile.BLOCKSIZE  # the end marker, without padding that depends on the size
    ranks = [sha256(ascii(name).encode()).digest() for name in sorted(entries)]

    def split(first: int, last: int) -> Iterator[bytes]:
        start, end = offsets[first], offsets[last]
        if end - start > part_bytes and last - first > 1:
            middle = min(range(first + 1, last), key=ranks.__getitem__)
            yield from split(first, middle)
            yield from split(middle, last)
        else:
            for at in range(start, end, part_bytes):
                yield archive[at : min(at + part_bytes, end)]

    return [*split(0, len(ranks))]


def _write(entries: Mapping[str, Entry], modified_at: int) -> tuple[bytes, list[int]]:
    """Return the archive, and the offsets at which its entries begin and the last one ends."""
    offsets = [0]
    with tarfile.open(fileobj=(out := io.BytesIO()), mode="w", encoding="utf-8") as archive:
        for name, entry in sorted(entries.items()):
            header = tarfile.TarInfo(name)
            header.type = tarfile.DIRTYPE if entry.data is None else tarfile.REGTYPE
            header.size, header.mode = len(entry.data or b""), entry.mode
            header.mtime = modified_at
            archive.addfile(header, io.BytesIO(entry.data or b""))
            offsets.append(out.tell())
    return out.getvalue(), offsets


def read_archive(data: bytes) -> dict[str, Entry]:
    """Return the entries by name. No name leads out of the archive's directory, and the files are
    together no larger than ``data``. Raises ``InvalidArgument`` for any other archive."""
    entries: dict[str, Entry] = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(data), mode="r:", encoding="utf-8") as archive:
            for header in archive:
                start, end = header.offset_data, header.offset_data + header.size
                is_file = header.isreg() and not header.issparse()
                if header.isdir() and _is_new_child(header.name, entries):
                    entries[header.name] = Entry()
                elif is_file and _is_new_child(header.name, entries) and end <= archive.offset:
                    entries[header.name] = Entry(data[start:end], bool(header.mode & 0o100))
                else:
                    raise InvalidArgument(f"its entry {shown(header.name)} is not allowed")
    except InvalidArgument:
        raise
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidArgument(f"it is not a tar archive: {error}") from None
    return entries


def _is_new_child(name: str, entries: Mapping[str, Entry]) -> bool:
    """Return whether a name is unused, and directly in the archive's root or in a directory."""
    parent, separator, base = name.rpartition("/")
    has_parent = not separator or entries.get(parent) == Entry()
    return has_parent and base not in ("", ".", "..") and "\0" not in base and name not in entries
