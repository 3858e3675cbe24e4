"""Secrets and configs: encrypted at rest, and readable only by tasks that refer to them.

Read in this order: ``sealer`` (the encryption of payloads), ``unlock_key`` (the key that unlocks
locked managers), ``rules`` (names, sizes, error messages), ``references`` (what a service's spec
may refer to), ``files`` (the files in a task) and ``store`` (all of it for use without a swarm).
Importing this package does not load ``cryptography``.
"""

from pyswarm._base.exports import export_classes
from pyswarm.errors import InvalidUnlockKey, PayloadDamaged, UnknownSealingKey
from pyswarm.model import Sealed, SealingKey

from .files import TaskFile, config_path, files_for_task, secret_path
from .references import check_references
from .rules import (
    DATA_BYTES_LIMIT,
    Kind,
    already_exists_error,
    check_name,
    check_only_labels_changed,
    check_payload_size,
    in_use_error,
    version_of,
)
from .sealer import Sealer, new_sealing_key
from .store import SecretStore
from .unlock_key import UnlockKey

__all__ = [
    "DATA_BYTES_LIMIT", "InvalidUnlockKey", "Kind", "PayloadDamaged", "Sealed", "Sealer",
    "SealingKey", "SecretStore", "TaskFile", "UnknownSealingKey", "UnlockKey",
    "already_exists_error", "check_name", "check_only_labels_changed", "check_payload_size",
    "check_references", "config_path", "files_for_task", "in_use_error", "new_sealing_key",
    "secret_path", "version_of",
]  # fmt: skip

export_classes(globals())
