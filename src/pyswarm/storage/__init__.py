"""The persistent state of a node.

Read in this order: ``protocol`` (the interface), ``memory`` (its simplest implementation), then
those on disk: ``files``, ``writer``, ``keys``, ``wal``, ``snapshots``, ``filestorage``,
``statefile`` and ``directory``. The format of the files is in :mod:`pyswarm.raft.records`.
"""

from pyswarm.storage.directory import FileDirectory, StateDirectory
from pyswarm.storage.errors import (
    DamagedRecords,
    DirectoryInUse,
    DiskFull,
    MissingFile,
    NewerFormat,
    OtherNode,
    ReadFailed,
    StorageLocked,
    WriteFailed,
    WrongDataKey,
    WrongUnlockKey,
)
from pyswarm.storage.filestorage import FileStorage
from pyswarm.storage.keys import KeyRing
from pyswarm.storage.memory import MemoryDirectory, MemoryStorage
from pyswarm.storage.protocol import Batch, BlobStorage, Done, Identity, LogStorage, Recovered
from pyswarm.storage.statefile import StateFile
from pyswarm.storage.writer import DiskThread

__all__ = [
    "Batch", "BlobStorage", "DamagedRecords", "DirectoryInUse", "DiskThread", "DiskFull", "Done",
    "FileDirectory", "FileStorage", "Identity", "KeyRing", "LogStorage", "MemoryDirectory",
    "MemoryStorage", "MissingFile", "NewerFormat", "OtherNode", "ReadFailed", "Recovered",
    "StateDirectory", "StateFile", "StorageLocked", "WriteFailed", "WrongDataKey", "WrongUnlockKey",
]  # fmt: skip
