"""Archives for the ``code`` of a task, including those that an executor must refuse."""

from __future__ import annotations

import gzip
import io
import tarfile

from pyswarm.model import ConfigReference
from pyswarm.model.settings.code import CODE_ROOT, part_name


def archive(*entries: dict[str, object]) -> bytes:
    with tarfile.open(fileobj=(out := io.BytesIO()), mode="w") as tar:
        for fields in entries:
            entry = tarfile.TarInfo()
            for name, value in fields.items():
                setattr(entry, name, value)
            tar.addfile(entry, io.BytesIO(bytes(entry.size)))
    return out.getvalue()


SPARSE = {"GNU.sparse.map": "0,1", "GNU.sparse.size": str(2**40)}
INVALID = {
    "parent": archive({"name": "../escaped"}),
    "inner parent": archive({"name": "a", "type": tarfile.DIRTYPE}, {"name": "a/../../escaped"}),
    "absolute": archive({"name": "/nonexistent-escaped"}),
    "link": archive({"name": "a", "type": tarfile.SYMTYPE, "linkname": ".."}, {"name": "a/x"}),
    "hard link": archive({"name": "a", "type": tarfile.LNKTYPE, "linkname": "../logs"}),
    "pipe": archive({"name": "a", "type": tarfile.FIFOTYPE}),
    "implied directories": archive({"name": "a/" * 100 + "x"}),
    "twice": archive({"name": "a"}, {"name": "a"}),
    "sparse": archive({"name": "a", "size": 1, "pax_headers": SPARSE}),
    "false size": archive({"name": "a", "pax_headers": {"GNU.sparse.realsize": str(2**40)}}),
    "truncated": archive({"name": "a", "size": 5000})[:2000],
    "no archive": b"text" * 1000,
}


def as_code(cluster, *parts: bytes, content: bytes | None = None) -> list[ConfigReference]:
    for part in set(parts):
        cluster.configs.create(part_name(part), content or gzip.compress(part))
    return [ConfigReference("", part_name(p), f"{CODE_ROOT}/{n}") for n, p in enumerate(parts)]
