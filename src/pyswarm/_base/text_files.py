"""Decodes the text files of users, whichever editor or shell has saved them."""

import json

from pyswarm._base.arguments import as_bytes


def decoded(data: bytes, errors: str = "strict") -> str:
    """Decode a file by its byte order mark, or by the pattern of zeros in its first bytes. The
    default is UTF-8."""
    return data.decode(json.detect_encoding(data), errors)


def as_pem(name: str, value: bytes | bytearray | memoryview | str) -> bytes:
    """Return an argument in a form that parsers of PEM read. What they read already stays as it is,
    because join tokens contain the digest of a root."""
    data = as_bytes(name, value)
    if b"-----BEGIN" not in data and "-----BEGIN" in (text := decoded(data, "replace")):
        return text.encode()
    return data
