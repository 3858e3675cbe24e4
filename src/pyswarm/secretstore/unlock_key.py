"""The unlock key, which an operator keeps to unlock the managers after a restart.

With autolock, a manager's data key is on disk only in encrypted form; this is the key that encrypts
it. Its text is ``SWMKEY-1-`` and 32 bytes in base64 (standard alphabet, no padding: 43 characters),
as ``docker swarm unlock-key`` prints it.
"""

from __future__ import annotations

import base64
import re

import attrs

from pyswarm._base.env import Entropy, system_entropy
from pyswarm.errors import InvalidUnlockKey
from pyswarm.model.strings import trimmed

PREFIX = "SWMKEY-1-"
KEY_BYTES = 32  # AES-256
_FORM = re.compile(r"SWMKEY-1-[A-Za-z0-9+/]{43}\Z")


def _check_length(_: object, __: object, value: bytes) -> None:
    if len(value) != KEY_BYTES:
        raise InvalidUnlockKey


@attrs.frozen
class UnlockKey:
    """A key-encryption key. Only ``text`` reveals the key, not ``repr`` or ``str``."""

    key: bytes = attrs.field(repr=False, validator=_check_length)

    @classmethod
    def generate(cls, entropy: Entropy = system_entropy) -> UnlockKey:
        """Create a new key."""
        return cls(entropy(KEY_BYTES))

    @classmethod
    def parse(cls, text: str) -> UnlockKey:
        """Parse ``text``. Raises ``InvalidUnlockKey`` (``invalid key string``)."""
        text = trimmed(text)
        if not _FORM.match(text):
            raise InvalidUnlockKey
        return cls(base64.b64decode(text[len(PREFIX) :] + "="))

    @property
    def text(self) -> str:
        """The text for the operator: ``SWMKEY-1-…``."""
        return PREFIX + base64.b64encode(self.key).decode().rstrip("=")
