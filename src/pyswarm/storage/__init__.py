"""The persistent state of a node.

Read in this order: ``protocol`` (the interface), ``memory`` (its simplest implementation), then
those on disk: ``files``, ``writer``, ``keys``, ``wal``, ``snapshots``, ``filestorage``,
``statefile`` and ``directory``. ``keyvalue`` keeps the state in an application's own store.
The format of the files is in :mod:`pyswarm.raft.records`.
"""

from pyswarm._base.exports import export_classes
from pyswarm.errors import (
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
from pyswarm.storage.directory import FileDirectory, StateDirectory
from pyswarm.storage.files import Files
from pyswarm.storage.filestorage import FileStorage
from pyswarm.storage.keys import KeyRing
from pyswarm.storage.keyvalue import Storage
from pyswarm.storage.memory import MemoryDirectory, MemoryState, MemoryStorage
from pyswarm.storage.protocol import (
    Batch,
    BlobStorage,
    Done,
    Identity,
    LogStorage,
    Recovered,
    SyncTimes,
)
from pyswarm.storage.statefile import StateFile
from pyswarm.storage.writer import DiskThread

__all__ = [
    "Batch", "BlobStorage", "DamagedRecords", "DirectoryInUse", "DiskFull", "DiskThread", "Done",
    "FileDirectory", "FileStorage", "Files", "Identity", "KeyRing", "LogStorage", "MemoryDirectory",
    "MemoryState", "MemoryStorage", "MissingFile", "NewerFormat", "OtherNode", "ReadFailed",
    "Recovered", "StateDirectory", "StateFile", "StorageLocked", "SyncTimes", "WriteFailed",
    "Storage", "WrongDataKey", "WrongUnlockKey",
]  # fmt: skip

export_classes(globals())
