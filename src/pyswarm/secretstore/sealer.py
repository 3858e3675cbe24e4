"""The encryption of payloads at rest.

``seal`` encrypts with AES-256-GCM and the newest key. The result also has the key's id, the
payload's length and a *keyed* digest. The digest shows without decryption whether two payloads are
equal ("does this update change anything?"). It is keyed, so that nobody without the key can test
guesses against it. Key id and length are authenticated with the ciphertext, so none of the three
can be swapped without detection.

A nonce is 12 random bytes. For up to 2**32 payloads under one key, the probability of a collision
is below 2**-32 (NIST SP 800-38D, 8.3). No swarm reaches that number, since each payload needs a
commit.

``rotate`` adds a new key for new payloads. Old payloads remain readable while their key is kept,
and ``reseal`` moves them to the newest key. ``cryptography`` is imported when the first payload is
sealed, so that code which only *names* sealed payloads does not load it.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from typing import TYPE_CHECKING

from pyswarm._base.arguments import as_bytes, as_tuple, check_type, require
from pyswarm._base.env import Entropy, system_entropy
from pyswarm.errors import InvalidArgument, PayloadDamaged, UnknownSealingKey
from pyswarm.model.encoding import saved
from pyswarm.model.objects import SEALING_KEY_BYTES, Sealed, SealingKey

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES = SEALING_KEY_BYTES
NONCE_BYTES = 12  # the length that GCM uses without hashing
_PURPOSE = b"pyswarm payload 1"
_DIGEST_PURPOSE = b"pyswarm payload digest 1"


def new_sealing_key(entropy: Entropy = system_entropy, id: int = 1) -> SealingKey:
    """Create a key. Ids are positive; the key with the highest id seals."""
    require(id > 0, "the id of a sealing key must be positive")
    return SealingKey(id=id, key=entropy(KEY_BYTES))


def digest_key(key: SealingKey) -> bytes:
    """Return the HMAC key of the digests under a sealing key. It opens no payload."""
    return hmac.digest(key.key, _DIGEST_PURPOSE, "sha256")


class Sealer:
    """Authenticated encryption of payloads with one or more keys.

    The key with the highest id seals. Without ``keys``, a new one is created. A key may be given as
    bytes, as for ``SealingKey.from_bytes``. Raises ``InvalidArgument`` for a malformed key.
    """

    def __init__(
        self,
        keys: Sequence[SealingKey | bytes] | SealingKey | bytes = (),
        entropy: Entropy = system_entropy,
    ) -> None:
        self._entropy = entropy
        self._keys: dict[int, SealingKey] = {}
        self._ciphers: dict[int, AESGCM] = {}
        self._digests: dict[int, hmac.HMAC] = {}
        if keys is None:
            raise InvalidArgument(
                "the sealing key is None",
                hint="check that the key was found, or call Sealer() for a new, random key",
            )
        # An empty string of bytes is a missing key, and must not be replaced by a random one.
        given = [keys] if isinstance(keys, str | bytes | bytearray | memoryview) else keys
        parsed = map(_as_key, as_tuple(given or new_sealing_key(entropy)))
        for key in sorted(parsed, key=lambda key: key.id):
            self._add(key)

    def _add(self, key: SealingKey) -> None:
        if len(key.key) != KEY_BYTES or key.id < 1:
            raise InvalidArgument(
                f"a sealing key needs {KEY_BYTES} bytes and a positive id, but the key with the id "
                f"{key.id} has {len(key.key)} bytes"
            )
        if key.id in self._keys:
            raise InvalidArgument(
                f"two sealing keys have the id {key.id}",
                hint="give each key its own id, as in SealingKey(2, key)",
            )
        self._keys[key.id] = key

    def __repr__(self) -> str:
        return f"<Sealer keys={list(self._keys)}>"

    @property
    def keys(self) -> tuple[SealingKey, ...]:
        """All keys, for storage; the current sealing key is last. They are secret."""
        return tuple(self._keys.values())

    @property
    def key_id(self) -> int:
        """The id of the sealing key."""
        return next(reversed(self._keys))

    def dump(self) -> bytes:
        """Return the keys as JSON, unencrypted. Keep them apart from what they have sealed."""
        return saved.encode("Sealer", keys={key.id: key.key.hex() for key in self.keys})

    @classmethod
    def load(cls, data: bytes, *, entropy: Entropy = system_entropy) -> Sealer:
        """Restore what :meth:`dump` saved. Raises ``InvalidArgument`` for other data."""
        with saved.decoding("Sealer", data) as fields:
            keys = {int(id): bytes.fromhex(key) for id, key in fields["keys"].items()}
            if not keys or any(id < 1 or len(key) != KEY_BYTES for id, key in keys.items()):
                raise ValueError(f"expected keys of {KEY_BYTES} bytes, with positive ids")
        return cls([SealingKey(id, key) for id, key in keys.items()], entropy)

    def seal(self, data: bytes | str, *, purpose: str = "") -> Sealed:
        """Encrypt ``data``. It can be opened only for the same ``purpose``, so that it cannot be
        passed off as something else that these keys have sealed."""
        data, key_id = as_bytes("data", data), self.key_id
        nonce = self._entropy(NONCE_BYTES)
        require(len(nonce) == NONCE_BYTES, "entropy(n) must return n bytes")
        length = len(data)
        ciphertext = self._cipher(key_id).encrypt(nonce, data, _context(key_id, length, purpose))
        return Sealed(
            key_id=key_id,
            nonce=nonce,
            ciphertext=ciphertext,
            length=length,
            digest=self.digest(data, key_id),
        )

    def open(self, sealed: Sealed, *, purpose: str = "") -> bytes:
        """Decrypt a payload. Raises ``UnknownSealingKey`` if this sealer lacks its key, and
        ``PayloadDamaged`` if it was modified or sealed for another ``purpose``."""
        from cryptography.exceptions import InvalidTag

        check_type("sealed", sealed, Sealed, "the result of seal()")
        cipher = self._cipher(sealed.key_id)
        if len(sealed.nonce) != NONCE_BYTES:
            raise PayloadDamaged(sealed.key_id)
        context = _context(sealed.key_id, sealed.length, purpose)
        try:
            data = cipher.decrypt(sealed.nonce, sealed.ciphertext, context)
        except InvalidTag:
            raise PayloadDamaged(sealed.key_id) from None
        if len(data) != sealed.length:
            raise PayloadDamaged(sealed.key_id)
        return data

    def digest(self, data: bytes | str, key_id: int | None = None) -> bytes:
        """Return the keyed digest (HMAC-SHA256) for ``Sealed.digest``."""
        key_id = self.key_id if key_id is None else key_id
        prepared = self._digests.get(key_id)
        if prepared is None:
            key = digest_key(self._key(key_id))
            prepared = self._digests[key_id] = hmac.new(key, digestmod="sha256")
        digest = prepared.copy()  # three times as fast as a new HMAC
        digest.update(as_bytes("data", data))
        return digest.digest()

    def holds(self, sealed: Sealed, data: bytes | str) -> bool:
        """Return whether ``sealed`` contains ``data``, by digest. Raises ``UnknownSealingKey``."""
        data = as_bytes("data", data)
        same = hmac.compare_digest(sealed.digest, self.digest(data, sealed.key_id))
        return same and sealed.length == len(data)

    def rotate(self) -> SealingKey:
        """Create a new key and seal with it from now on. The caller must store it."""
        key = new_sealing_key(self._entropy, self.key_id + 1)
        self._add(key)
        return key

    def reseal(self, sealed: Sealed, *, purpose: str = "") -> Sealed:
        """Move a payload to the newest key; returns it unchanged if it has that key already."""
        if sealed.key_id == self.key_id:
            return sealed
        return self.seal(self.open(sealed, purpose=purpose), purpose=purpose)

    def forget(self, key_id: int) -> None:
        """Delete a key other than the current one. Payloads that still need it become
        unreadable."""
        if key_id == self.key_id:
            raise InvalidArgument(
                f"the key {key_id} is the current sealing key, so it cannot be deleted",
                hint="call rotate() and reseal the payloads first",
            )
        if self._keys.pop(key_id, None) is None:
            raise UnknownSealingKey(key_id)
        self._ciphers.pop(key_id, None)
        self._digests.pop(key_id, None)

    def _key(self, key_id: int) -> SealingKey:
        key = self._keys.get(key_id)
        if key is None:
            raise UnknownSealingKey(key_id)
        return key

    def _cipher(self, key_id: int) -> AESGCM:
        cipher = self._ciphers.get(key_id)
        if cipher is None:
            from cryptography.hazmat.primitives.ciphers.aead import AESGCM

            cipher = self._ciphers[key_id] = AESGCM(self._key(key_id).key)
        return cipher


def _as_key(key: SealingKey | bytes) -> SealingKey:
    if not isinstance(key, SealingKey | bytes | bytearray | memoryview):
        raise InvalidArgument(
            f"a key must be a SealingKey or bytes, not a {type(key).__name__}",
            hint="decode text first, for example with bytes.fromhex() or base64.b64decode()",
        )
    return key if isinstance(key, SealingKey) else SealingKey.from_bytes(key)


def _context(key_id: int, length: int, purpose: str) -> bytes:
    """Return the data that is authenticated together with the payload."""
    context = b"%s %d %d" % (_PURPOSE, key_id, length)
    check_type("purpose", purpose, str, "a string")
    return b"%s %s" % (context, purpose.encode()) if purpose else context
