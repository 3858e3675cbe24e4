"""Registry credentials in a service's spec: sealed (encrypted), but still a string.

Docker's API defines the field as a string, so the sealed form is a string with a prefix. The
manager that receives the request seals it, and it is decrypted only when it is sent to the node
that runs a task.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode, urlsafe_b64encode
from collections.abc import Mapping
from typing import Any

import msgpack

from pyswarm.errors import InvalidArgument
from pyswarm.model.objects import Sealed

MARK = "sealed:1:"  # prefix with a version. Docker's own strings are base64, which has no colon.

AUTH_KEYS = ("username", "password", "identitytoken", "registrytoken", "serveraddress")


def auth_header(credentials: object) -> str:
    """Return the value of ``X-Registry-Auth`` for a mapping of ``AUTH_KEYS``; a string must already
    be such a value. Raises ``InvalidArgument``, whose message never contains the credentials."""
    if isinstance(credentials, str) and _is_header(credentials):
        return credentials
    if not isinstance(credentials, Mapping) or not all(
        key in AUTH_KEYS and isinstance(value, str) for key, value in credentials.items()
    ):
        raise InvalidArgument(
            f"registry_auth must be a dict of strings with keys from {', '.join(AUTH_KEYS)}, "
            "or the value of an X-Registry-Auth header",
            hint='write it like {"username": "deploy", "password": password}',
        )
    return urlsafe_b64encode(json.dumps(dict(credentials)).encode()).decode()


def decode_header(text: str) -> Any:
    """Return the JSON in a header, in either alphabet of base64. Raises ``ValueError``."""
    return json.loads(b64decode(text.replace("-", "+").replace("_", "/") + "=" * (-len(text) % 4)))


def _is_header(text: str) -> bool:
    """Return whether a string is empty, sealed, or a JSON object in base64."""
    if not text or text.startswith(MARK):
        return True
    try:
        return isinstance(decode_header(text), dict)
    except ValueError, RecursionError:
        return False


def auth_text(sealed: Sealed) -> str:
    """Encode sealed credentials as a string that begins with :data:`MARK`."""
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
    except ValueError, TypeError, msgpack.UnpackException:
        return None
