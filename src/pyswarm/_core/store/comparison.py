"""A digest of a store's objects by which managers compare their states, computed in slices.

Equal objects can have different encodings: the leader keeps the values that a request gave it, such
as ``1`` for ``1.0`` or labels in another order, while a follower decodes only the fields that
changed. The digest therefore hashes a canonical form.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import msgpack

from pyswarm._base.checksum import checksum
from pyswarm.model.objects import Task
from pyswarm.model.wire import encode, encoder_of

OBJECT_BYTES = 16 * 1024
"""Encoding an object takes about as long as hashing this many bytes, which is the unit of cost."""

SLICE_BYTES = 64 * OBJECT_BYTES  # the cost of one slice, which takes about 2 ms


class SlicedDigest:
    """The digest of objects that are given by kind and id. Call :meth:`step` until it is done."""

    def __init__(self, rows: Mapping[str, Mapping[str, Any]]) -> None:
        self._objects: Iterator[tuple[str, Any]] = (
            (kind, obj) for kind, table in rows.items() for obj in table.values()
        )
        self._spec_hashes: dict[int, bytes] = {}  # by the spec's identity, since tasks share it
        self._total = self._cost = 0

    def step(self) -> str | None:
        """Hash the next slice of objects. Return the digest once all are hashed."""
        end = self._cost + SLICE_BYTES
        for kind, obj in self._objects:
            self._total += int.from_bytes(self._hash([kind, self._form_of(obj)]), "big")
            if self._cost >= end:
                return None
        return f"{self._total % 2**128:032x}"

    def _form_of(self, obj: Any) -> Any:
        if type(obj) is not Task:
            return encode(obj)
        if id(obj.spec) not in self._spec_hashes:
            self._spec_hashes[id(obj.spec)] = self._hash(encode(obj.spec))
        return [encoder_of(Task, ("spec",), for_store=True)(obj), self._spec_hashes[id(obj.spec)]]

    def _hash(self, form: Any) -> bytes:
        data = msgpack.packb(_canonical(form))
        self._cost += OBJECT_BYTES + len(data)
        return checksum(data, 16)


def _canonical(form: Any) -> Any:
    if isinstance(form, str | bytes):
        return form
    if isinstance(form, dict):
        return {key: _canonical(form[key]) for key in sorted(form)}
    if isinstance(form, list | tuple):
        return [_canonical(item) for item in form]
    is_whole = isinstance(form, float) and form.is_integer() and abs(form) < 2**63
    return int(form) if is_whole or isinstance(form, int) else form
