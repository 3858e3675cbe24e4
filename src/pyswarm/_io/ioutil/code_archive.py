"""Writes and reads the tar archive of a service's ``code``.

An archive has only directories and regular files, and lists each directory before its contents. It
depends only on the names, contents and executable bits of the files, so the same tree gives the
same archive on every machine. Names are in UTF-8.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping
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
    with tarfile.open(fileobj=(out := io.BytesIO()), mode="w", encoding="utf-8") as archive:
        for name, entry in sorted(entries.items()):
            header = tarfile.TarInfo(name)
            header.type = tarfile.DIRTYPE if entry.data is None else tarfile.REGTYPE
            header.size, header.mode = len(entry.data or b""), entry.mode
            header.mtime = modified_at
            archive.addfile(header, io.BytesIO(entry.data or b""))
    return out.getvalue()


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
