"""The data keys of one directory, and the key that wraps them.

Everything that a node writes is encrypted (*sealed*) with a *data key*, which the node generates
itself and identifies by a number. The file ``keys`` holds the ring of data keys: in clear (mode
0600) while autolock is off, and wrapped by the *key-encryption key* (the swarm's unlock key, see
``secretstore``) while it is on. This small file is replaced atomically.

``kek_version`` is the version of the swarm object that the wrapping key came from: a key of an
older version never replaces the current wrapping key, however late it arrives (SwarmKit
``ca/keyreadwriter.go``).

Every change of the wrapping key brings a new data key (``rewrap``), since whoever could read the
ring before knows the old one. The write that wraps the ring also adds the new key, before anything
is sealed with it; the old key stays until nothing on disk needs it (``forget``). A crash in between
leaves a ring of two keys, which shows that the change is unfinished.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Collection
from pathlib import Path

import attrs
import msgpack
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from pyswarm._base.env import Entropy, system_entropy
from pyswarm._io.host.paths import checked_path
from pyswarm.errors import (
    FailedPrecondition,
    MissingFile,
    StorageLocked,
    WrongDataKey,
    WrongUnlockKey,
)
from pyswarm.raft.records import KEY_CHECK_BYTES, SALT_BYTES, FileHeader, RecordCodec
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import Files, decode_small_file, encode_small_file, replace_file

MAGIC = b"PYSWMKEY"
FORMAT = 1
KEY_BYTES = 32  # AES-256
NONCE_BYTES = 12
_FILE_PURPOSE = b"pyswarm file 1"
_CHECK_PURPOSE = b"pyswarm key check 1"
_WRAP_PURPOSE = b"pyswarm data keys 1"


class FileSeal:
    """AES-256-GCM under the key of one file (see ``raft/records.py``)."""

    __slots__ = ("cipher", "encrypt")

    def __init__(self, data_key: bytes, salt: bytes) -> None:
        self.cipher: AESGCM = AESGCM(hmac.digest(data_key, _FILE_PURPOSE + salt, "sha256"))
        self.encrypt: Callable[[bytes, bytes | memoryview, bytes], bytes] = self.cipher.encrypt

    def decrypt(self, nonce: bytes, data: bytes, associated_data: bytes, /) -> bytes | None:
        try:
            return self.cipher.decrypt(nonce, data, associated_data)
        except InvalidTag:
            return None


class KeyRing:
    """The data keys by id. New data is encrypted with the key of the highest id. ``repr`` shows
    only ids."""

    def __init__(self, path: Path, files: Files, entropy: Entropy) -> None:
        self._path = checked_path(path, "the key ring")
        self._files = files
        self._entropy = entropy
        self._keys: dict[int, bytes] = {}
        self._kek: UnlockKey | None = None
        self.kek_version: int = 0

    def __repr__(self) -> str:
        return f"<KeyRing {list(self._keys)} {'locked' if self._kek else 'open'}>"

    @classmethod
    def create(
        cls,
        path: Path,
        files: Files,
        *,
        kek: UnlockKey | None = None,
        kek_version: int = 0,
        entropy: Entropy = system_entropy,
    ) -> KeyRing:
        """Create a ring with one new key, written to ``path``."""
        ring = cls(path, files, entropy)
        ring._write({1: entropy(KEY_BYTES)}, kek, kek_version)
        return ring

    @classmethod
    def load(
        cls,
        path: Path,
        files: Files,
        *,
        kek: UnlockKey | None = None,
        entropy: Entropy = system_entropy,
    ) -> KeyRing:
        """Load the ring at ``path``.

        Raises ``StorageLocked``, ``WrongUnlockKey``, ``MissingFile``, ``NewerFormat`` and
        ``DamagedRecords``. An unneeded ``kek`` is ignored.
        """
        ring = cls(path, files, entropy)
        wrapped, version, nonce, blob = read_ring(path, files)
        if wrapped:
            if kek is None:
                raise StorageLocked
            try:
                blob = AESGCM(kek.key).decrypt(nonce, blob, wrap_context(version))
            except InvalidTag:
                raise WrongUnlockKey from None
            ring._kek = kek
        ring.kek_version = version
        ring._keys = dict(sorted(msgpack.unpackb(blob, use_list=False)))
        return ring

    @staticmethod
    def is_locked(path: Path, files: Files) -> bool:
        """Return whether the ring at ``path`` needs an unlock key."""
        return read_ring(path, files)[0]

    @property
    def locked(self) -> bool:
        """Whether the ring on disk is wrapped."""
        return self._kek is not None

    @property
    def kek(self) -> UnlockKey | None:
        """The key that wraps the ring; None while it is in clear."""
        return self._kek

    @property
    def current_id(self) -> int:
        """The id of the key that encrypts new data."""
        return next(reversed(self._keys))

    @property
    def ids(self) -> tuple[int, ...]:
        return tuple(self._keys)

    def rewrap(self, kek: UnlockKey | None, version: int, *, keys_version: int = 0) -> bool:
        """Wrap the ring by ``kek`` (None: leave it in clear) from now on.

        ``version`` is that of the swarm object that holds ``kek``; a version that is not newer is
        ignored. Version 0 with None is for a node that is not a manager: the ring is stored in
        clear whatever it was before, and the next key is accepted, however old.

        Returns True if the ring has a new data key, under which everything must be written from now
        on. It gets one if ``kek`` has changed, or if its key is older than ``keys_version``. Raises
        ``FailedPrecondition`` for two keys of one version, ``DiskFull`` and ``WriteFailed``.
        """
        if version == 0 and kek is None:
            if self._kek is not None or self.kek_version:
                self._write(self._keys, None, 0)
            return False
        if version == self.kek_version and kek != self._kek and version > 0:
            raise FailedPrecondition(
                "candidate KEK has the same version as the current KEK, but a different KEK value"
            )
        if version <= self.kek_version or (kek == self._kek and keys_version <= self.kek_version):
            return False
        self._rotate(kek, version)
        return True

    def add_key(self) -> None:
        """Add a new data key, and keep the wrapping. Raises ``DiskFull`` and ``WriteFailed``."""
        self._rotate(self._kek, self.kek_version)

    def _rotate(self, kek: UnlockKey | None, version: int) -> None:
        """Add a new key, which encrypts new data from now on, and wrap the ring with ``kek``."""
        self._write(self._keys | {self.current_id + 1: self._entropy(KEY_BYTES)}, kek, version)

    def forget(self, needed: Collection[int]) -> None:
        """Drop all keys except the ``needed`` ones and the current one."""
        keep = {id: key for id, key in self._keys.items() if id in needed or id == self.current_id}
        if len(keep) < len(self._keys):
            self._write(keep, self._kek, self.kek_version)

    def codec_for_new_file(self, header: FileHeader) -> RecordCodec:
        """Return the codec of a new file: its header is ``header`` with the current key's id, a new
        salt and the key's check value."""
        id = self.current_id
        salt = self._entropy(SALT_BYTES)
        check = key_check(self._keys[id], salt)
        header = attrs.evolve(header, key_id=id, salt=salt, key_check=check)
        return RecordCodec(header, FileSeal(self._keys[id], salt))

    def codec_for(self, header: FileHeader, name: str) -> RecordCodec:
        """Return the codec of a file to be read. Raises ``WrongDataKey``."""
        key = self._keys.get(header.key_id)
        if key is None or not hmac.compare_digest(key_check(key, header.salt), header.key_check):
            raise WrongDataKey(name, header.key_id)
        return RecordCodec(header, FileSeal(key, header.salt))

    def _write(self, keys: dict[int, bytes], kek: UnlockKey | None, version: int) -> None:
        """Replace the ring. If the file cannot be written, the ring stays as it was."""
        blob = msgpack.packb(list(keys.items()))
        nonce = b""
        if kek is not None:
            nonce = self._entropy(NONCE_BYTES)
            blob = AESGCM(kek.key).encrypt(nonce, blob, wrap_context(version))
        data = encode_small_file(MAGIC, FORMAT, (kek is not None, version, nonce, blob))
        with disk_errors("the key ring"):
            replace_file(self._files, self._path, data)
        self._keys, self._kek, self.kek_version = keys, kek, version


def new_codec(ring: KeyRing | None, header: FileHeader) -> RecordCodec:
    """Return the codec of a new file; without a ring it is not sealed."""
    return ring.codec_for_new_file(header) if ring else RecordCodec(header, None)


def codec_of(ring: KeyRing | None, header: FileHeader, name: str) -> RecordCodec:
    """Return the codec of a file to be read. Raises ``WrongDataKey``."""
    if header.key_id == 0:
        return RecordCodec(header, None)
    if ring is None:
        raise WrongDataKey(name, header.key_id)
    return ring.codec_for(header, name)


def key_check(key: bytes, salt: bytes) -> bytes:
    """Return the check value of a data key, for a file's header."""
    return hmac.digest(key, _CHECK_PURPOSE + salt, "sha256")[:KEY_CHECK_BYTES]


def wrap_context(version: int) -> bytes:
    """Return the data that is authenticated with the wrapped keys."""
    return b"%s %d" % (_WRAP_PURPOSE, version)


def read_ring(path: Path, files: Files) -> tuple[bool, int, bytes, bytes]:
    """Return (wrapped, kek version, nonce, keys) of the file ``path``."""
    try:
        data = files.read(path)
    except FileNotFoundError:
        raise MissingFile(path.name) from None
    wrapped, version, nonce, blob = decode_small_file(MAGIC, FORMAT, data, path.name)
    return bool(wrapped), int(version), nonce, blob
