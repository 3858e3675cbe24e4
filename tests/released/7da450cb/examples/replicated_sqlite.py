"""A SQLite database that is replicated across three processes. Start each in its own terminal:

    python examples/replicated_sqlite.py 1        # and 2, and 3

Each reads one SQL statement per line. Statements must be deterministic, so avoid `random()` and
the current time. Kill a member, or delete its `db*` files, and it catches up at its next start.
"""

import argparse
import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import trio

from pyswarm.errors import SwarmError
from pyswarm.raftnode import DiskMachine, RaftNode, TcpTransport, run_raft
from pyswarm.storage import FileDirectory, Identity

REFUSALS = (sqlite3.IntegrityError, sqlite3.ProgrammingError, sqlite3.DataError)


class Database(DiskMachine[int]):
    def __init__(self, directory: Path) -> None:
        self.path = directory / "db"
        self.open()

    def open(self) -> None:
        self.db = sqlite3.connect(self.path, check_same_thread=False)
        self.db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL")
        self.db.execute("CREATE TABLE IF NOT EXISTS raft AS SELECT 0 AS applied")

    def close(self) -> None:
        self.db.close()

    def applied_index(self) -> int:
        return int(self.db.execute("SELECT applied FROM raft").fetchone()[0])

    def apply(self, command: bytes, index: int) -> int:
        try:
            with self.db:
                self.db.execute("BEGIN IMMEDIATE")
                changed = self.db.execute(command.decode()).rowcount
                self.db.execute("REPLACE INTO raft (rowid, applied) VALUES (1, ?)", (index,))
        except sqlite3.OperationalError as error:
            if error.sqlite_errorname.startswith("SQLITE_ERROR"):  # bad SQL fails on every member
                raise sqlite3.ProgrammingError(error) from None
            raise  # a locked database or a full disk stops this member
        return max(changed, 0)

    def sync(self) -> None:
        for path in (f"{self.path}-wal", self.path.parent):
            descriptor = os.open(path, os.O_RDONLY)
            os.fsync(descriptor)
            os.close(descriptor)

    def snapshot_to(self, directory: Path) -> Callable[[], None]:
        def copy() -> None:
            source, target = sqlite3.connect(self.path), sqlite3.connect(directory / "db")
            with closing(source), closing(target):
                source.backup(target)

        return copy

    def restore_from(self, directory: Path) -> None:
        self.db.execute("PRAGMA journal_mode=DELETE")  # the old WAL must not meet the new file
        self.close()
        os.replace(directory / "db", self.path)
        self.open()


async def main(id: int, ports: list[int], home: Path) -> None:
    addresses = {number: f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
    disk = FileDirectory.open(home / "log")
    log, transport = disk.log(Identity("replicated-sqlite", str(id))), TcpTransport(addresses[id])
    node = RaftNode(Database(home), log, transport, id=id, founders=addresses, refusals=REFUSALS)
    async with run_raft(node):
        print("ready", flush=True)
        read_line = open(0).readline  # noqa: SIM115, ASYNC230
        while sql := await trio.to_thread.run_sync(read_line, abandon_on_cancel=True):
            try:
                if sql.lstrip().lower().startswith("select"):
                    await node.read()
                    print(node.machine.db.execute(sql).fetchall(), flush=True)
                else:
                    print(await node.propose(sql.encode()), "changed", flush=True)
            except (SwarmError, sqlite3.Error) as error:
                print(f"error: {error}", flush=True)
    await disk.aclose()


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("id", type=int)
    parser.add_argument("--ports", type=int, nargs=3, default=[7001, 7002, 7003])
    parser.add_argument("--dir", type=Path, default="replicated-sqlite")
    options = parser.parse_args()
    trio.run(main, options.id, options.ports, options.dir / str(options.id))
