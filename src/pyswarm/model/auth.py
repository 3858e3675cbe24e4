"""Registry credentials in a service's spec: sealed (encrypted), but still a string.

Docker's API defines the field as a string, so the sealed form is a string with a prefix. The
manager that takes the request seals it, and it is opened only when it is sent to the node that runs
a task.
"""

from __future__ import annotations

from base64 import b64decode, b64encode

import msgpack

from pyswarm.model.objects import Sealed

MARK = "sealed:1:"  # prefix with a version. Docker's own strings are base64, which has no colon.


def auth_text(sealed: Sealed) -> str:
    fields = (sealed.key_id, sealed.nonce, sealed.ciphertext, sealed.length, sealed.digest)
    data: bytes = msgpack.packb(fields)
    return MARK + b64encode(data).decode()


def sealed_auth(text: str) -> Sealed | None:
    """Decode the result of :func:`auth_text`; return None for any other string."""
    if not text.startswith(MARK):
        return None
    try:
        fields = msgpack.unpackb(b64decode(text[len(MARK) :], validate=True))
        return Sealed(*fields)
    except (ValueError, TypeError, msgpack.UnpackException):
        return None
