"""BLAKE2b as a checksum. Its digests are stored and sent, so no other algorithm can replace it.

In FIPS mode, some Pythons allow it only with ``usedforsecurity=False``. Red Hat's has only
OpenSSL's, which takes no digest size, and also blocks the module ``_blake2``. There, the checksum
is computed in Python, which is far slower. Nothing relies on it for security.
"""

import hashlib
import struct
from math import isqrt

_MASK, _BLOCK_BYTES = 2**64 - 1, 128
_IV = [isqrt(prime << 128) & _MASK for prime in (2, 3, 5, 7, 11, 13, 17, 19)]
_SIGMA = (  # for each round, the order of a block's words
    "0123456789abcdef ea489fd61c02b753 b8c052fdae367194 7931dcbe265a40f8 905724afe1bc683d "
    "2c6a0b834d75fe19 c51fed4a0763928b db7ec13950f4862a 6fe9b308c2d714a5 a2847615fb9e3cd0"
)
_ROUNDS = [[int(digit, 16) for digit in order] for order in (_SIGMA.split() * 2)[:12]]
_COLUMNS = [(0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15)]
_DIAGONALS = [(0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14)]


def checksum(data: bytes, size: int) -> bytes:
    """Return a digest of ``size`` bytes."""
    return _native_digest(data, size) or _blake2b(data, size)


def is_checksum_slow() -> bool:
    """Return whether checksums are computed in Python."""
    return _native_digest(b"", 16) is None


def _native_digest(data: bytes, size: int) -> bytes | None:
    try:
        return hashlib.blake2b(data, digest_size=size, usedforsecurity=False).digest()
    except AttributeError, TypeError, ValueError:
        return None


def _blake2b(data: bytes, size: int) -> bytes:
    """Return the unkeyed digest of RFC 7693."""
    state = [_IV[0] ^ 0x01010000 ^ size, *_IV[1:]]
    for start in range(0, len(data) or 1, _BLOCK_BYTES):
        end = min(start + _BLOCK_BYTES, len(data))
        words = struct.unpack("<16Q", data[start:end].ljust(_BLOCK_BYTES, b"\0"))
        v = state + _IV
        v[12] ^= end
        v[14] ^= _MASK if end == len(data) else 0
        for order in _ROUNDS:
            positions = iter(order)
            for a, b, c, d in _COLUMNS + _DIAGONALS:
                for first, second in ((32, 24), (16, 63)):
                    v[a] = (v[a] + v[b] + words[next(positions)]) & _MASK
                    v[d] = _rotate_right(v[d] ^ v[a], first)
                    v[c] = (v[c] + v[d]) & _MASK
                    v[b] = _rotate_right(v[b] ^ v[c], second)
        state = [state[index] ^ v[index] ^ v[index + 8] for index in range(8)]
    return struct.pack("<8Q", *state)[:size]


def _rotate_right(word: int, bits: int) -> int:
    return (word >> bits | word << (64 - bits)) & _MASK
