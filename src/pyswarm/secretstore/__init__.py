"""Secrets and configs: encrypted at rest, and readable only by tasks that refer to them.

Read in this order: ``sealer`` (the encryption of payloads), ``unlock_key`` (the key that unlocks
locked managers), ``rules`` (names, sizes, error messages), ``references`` (what a service's spec
may refer to), ``files`` (the files in a task) and ``store`` (all of it for use without a swarm).
Importing this package does not load ``cryptography``.
"""

from pyswarm._base.exports import export_classes
from pyswarm.errors import InvalidUnlockKey, PayloadDamaged, UnknownSealingKey
from pyswarm.model import Sealed, SealingKey

from .files import TaskFile, config_path, secret_path
from .rules import DATA_BYTES_LIMIT, Kind
from .sealer import Sealer, new_sealing_key
from .store import SecretStore
from .unlock_key import UnlockKey

__all__ = [
    "DATA_BYTES_LIMIT", "InvalidUnlockKey", "Kind", "PayloadDamaged", "Sealed", "Sealer",
    "SealingKey", "SecretStore", "TaskFile", "UnknownSealingKey", "UnlockKey", "config_path",
    "new_sealing_key", "secret_path",
]  # fmt: skip

export_classes(globals())
