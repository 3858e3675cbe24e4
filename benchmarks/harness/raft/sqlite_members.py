"""The members of the database benchmark. See ``database.py``.

Each function imports its own library, so that a member's memory includes no other.
"""

from __future__ import annotations

import json
import logging
import os
import pickle
import queue
import shutil
import sqlite3
import sys
import threading
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from harness.processes import answer

ELECTION_SECONDS = 3.0  # three members that copy gigabytes share one disk


class Table:
    """The database of both systems. Each command inserts one row, in a transaction of its own."""

    def __init__(self, home: Path) -> None:
        home.mkdir(exist_ok=True)
        self.path = home / "db"
        self.open()

    def open(self) -> None:
        self.db = sqlite3.connect(self.path, check_same_thread=False)
        self.db.executescript("""
            PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;
            CREATE TABLE IF NOT EXISTS rows (log_index INTEGER PRIMARY KEY, data BLOB);
        """)
        self.index = self.db.execute("SELECT max(log_index) FROM rows").fetchone()[0] or 0

    def applied_index(self) -> int:
        return self.index

    def apply(self, command: bytes, index: int) -> None:
        with self.db:
            self.db.execute("INSERT INTO rows VALUES (?, ?)", (index, command))
        self.index = index

    def copy_to(self, path: Path) -> None:
        with closing(sqlite3.connect(self.path)) as source, closing(sqlite3.connect(path)) as copy:
            copy.execute("PRAGMA synchronous=OFF")
            source.backup(copy)

    def replace_by(self, path: Path) -> None:
        self.db.execute("PRAGMA journal_mode=DELETE")
        self.db.close()
        os.replace(path, self.path)
        self.open()


async def pyswarm(told: dict[str, Any]) -> None:
    import trio

    from pyswarm.errors import Unavailable
    from pyswarm.raft import TICK_SECONDS, RaftConfig
    from pyswarm.raftnode import DiskMachine, RaftNode, TcpTransport, run_raft
    from pyswarm.storage import FileDirectory, Identity

    class Machine(Table, DiskMachine):
        def sync(self) -> None:
            for path in (f"{self.path}-wal", self.path.parent):
                descriptor = os.open(path, os.O_RDONLY)
                os.fsync(descriptor)
                os.close(descriptor)

        def snapshot_to(self, directory: Path) -> Any:
            return partial(self.copy_to, directory / "db")

        def restore_from(self, directory: Path) -> None:
            self.replace_by(directory / "db")

    async def write(count: int, size: int) -> None:
        while count:
            with suppress(Unavailable):
                await node.propose(b"x" * size)
                count -= 1

    id, home = told["id"], Path(told["directory"], str(told["id"]))
    addresses = {int(key): value for key, value in told["addresses"].items()}
    table, log = Machine(home), FileDirectory.open(home / "log").log(Identity("database", str(id)))
    config = RaftConfig(id=id, election_timeout_ticks=round(ELECTION_SECONDS / TICK_SECONDS))
    node = RaftNode(
        table, log, TcpTransport(addresses[id]), id=id, founders=addresses, config=config
    )
    async with run_raft(node):
        async for line in trio.wrap_file(sys.stdin):
            job = json.loads(line)
            async with trio.open_nursery() as nursery:
                for _ in range(job.get("callers", 0)):
                    nursery.start_soon(write, job["each"], job["size"])
            answer({"leads": node.is_leader, "index": table.index})


class Dumps:
    """PySyncObj's snapshots, which a thread writes. A start copies one only if it is needed."""

    def __init__(self, table: Table, states: Any) -> None:
        self.table, self.states, self.path = table, states, table.path.with_name("dump")
        self.thread: threading.Thread | None = None

    def begin(self, _: str, position: Any) -> None:
        self.thread = threading.Thread(target=self.write, args=(position,), daemon=True)
        self.thread.start()

    def write(self, position: Any) -> None:
        copy = self.path.with_name("next-dump")
        copy.unlink(missing_ok=True)
        self.table.copy_to(copy)
        with closing(sqlite3.connect(copy)) as db, db:
            db.execute("REPLACE INTO rows VALUES (0, ?)", (pickle.dumps(position),))
        os.replace(copy, self.path)

    def state(self) -> Any:
        if self.thread is None:
            return self.states.NOT_SERIALIZING
        if self.thread.is_alive():
            return self.states.SERIALIZING
        self.thread = None
        return self.states.SUCCESS

    def load(self, path: str) -> Any:
        with closing(sqlite3.connect(path)) as db:
            (position,) = db.execute("SELECT data FROM rows WHERE log_index = 0").fetchone()
            (index,) = db.execute("SELECT max(log_index) FROM rows").fetchone()
        if index > self.table.index:
            self.table.replace_by(shutil.copyfile(path, self.path.with_name("next-db")))
        return pickle.loads(position)


def pysyncobj(told: dict[str, Any]) -> None:
    try:
        from pysyncobj import SyncObj, SyncObjConf, replicated
        from pysyncobj.config import SERIALIZER_STATE
    except ModuleNotFoundError:
        answer({"error": "PySyncObj is not installed (the extra `bench`)"})
        return

    class Member(SyncObj):
        @replicated
        def insert(self, data: bytes) -> None:
            if (index := self.raftLastApplied + 1) > table.index:
                table.apply(data, index)

    def write(count: int, size: int) -> None:
        if count:
            member.insert(b"x" * size, callback=lambda _, error: write(count - (not error), size))
        else:
            finished.put(None)

    logging.disable()  # it logs a line for every append that it receives twice
    home, addresses = Path(told["directory"], str(told["id"])), dict(told["addresses"])
    table, finished = Table(home), queue.SimpleQueue()
    dumps = Dumps(table, SERIALIZER_STATE)
    settings = SyncObjConf(
        journalFile=str(home / "journal"),
        fullDumpFile=str(dumps.path),
        serializer=dumps.begin,
        serializeChecker=dumps.state,
        deserializer=dumps.load,
        raftMinTimeout=ELECTION_SECONDS,
        raftMaxTimeout=2 * ELECTION_SECONDS,
        connectionTimeout=10 * ELECTION_SECONDS,
        sendBufferSize=2**20,
        recvBufferSize=2**20,
        autoTickPeriod=0.005,
        appendEntriesPeriod=0.005,
    )
    member = Member(addresses.pop(str(told["id"])), list(addresses.values()), settings)
    for line in sys.stdin:
        job = json.loads(line)
        for _ in range(job.get("callers", 0)):
            write(job["each"], job["size"])
        for _ in range(job.get("callers", 0)):
            finished.get()
        answer({"leads": member._isLeader(), "index": table.index})
