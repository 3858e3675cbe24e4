"""Encodes plain data as MessagePack, with integers of any size."""

from __future__ import annotations

import msgpack

TYPE_CHECKING = False  # importing ``typing`` would slow down every ``cluster.call``
if TYPE_CHECKING:
    from typing import Any

_BIG_INTEGER = 1  # the extension type of integers beyond 64 bits


def pack(data: object) -> bytes:
    """Encode plain data. Raises ``TypeError`` for anything else."""
    packed: bytes = msgpack.packb(data, default=_encode_extension, unicode_errors="surrogatepass")
    return packed


def unpack(packed: bytes) -> Any:
    """Decode plain data."""
    return msgpack.unpackb(
        packed, ext_hook=_decode_extension, strict_map_key=False, unicode_errors="surrogatepass"
    )


def _encode_extension(value: object) -> object:
    if not isinstance(value, int):
        raise TypeError(f"a {type(value).__name__} is not plain data, and no type hint converts it")
    return msgpack.ExtType(_BIG_INTEGER, value.to_bytes(value.bit_length() // 8 + 1, signed=True))


def _decode_extension(code: int, data: bytes) -> int:
    if code != _BIG_INTEGER:
        raise ValueError(f"unknown extension type {code}")
    return int.from_bytes(data, signed=True)
