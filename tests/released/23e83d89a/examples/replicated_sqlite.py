"""A SQLite database that is replicated across three processes. Start each in its own terminal:

    python examples/replicated_sqlite.py 1        # and 2, and 3

Each reads one SQL statement per line. Kill a member, or delete its `db*` files, and it catches up
at its next start. Other connections may read the database, but must not write to it.

Every member runs each statement, so all need the same version of SQLite, 3.37 or later. A statement
is refused if it depends on chance, the time, the host or the connection. Compute such values first.
"""

import argparse
import asyncio
import os
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from pyswarm.errors import SwarmError
from pyswarm.raftnode import DiskMachine, RaftNode, TcpTransport, run_raft
from pyswarm.storage import FileDirectory, Identity

REFUSALS = (sqlite3.IntegrityError, sqlite3.ProgrammingError, sqlite3.DataError)
# These errors happen on every member alike. A locked database or a full disk stops the member.
BAD_SQL = ("SQLITE_ERROR", "SQLITE_AUTH", "SQLITE_CORRUPT_VTAB")

UNSAFE_ACTIONS = {
    sqlite3.SQLITE_ANALYZE: "ANALYZE",
    sqlite3.SQLITE_ATTACH: "ATTACH",
    sqlite3.SQLITE_PRAGMA: "a PRAGMA",
    sqlite3.SQLITE_RECURSIVE: "a recursive query, which might never end,",
    sqlite3.SQLITE_SAVEPOINT: "a savepoint",
    sqlite3.SQLITE_TRANSACTION: "a transaction of several statements",
}
UNSAFE_FUNCTIONS = """
    SELECT name, narg FROM pragma_function_list
    WHERE (builtin AND type = 's' AND NOT flags & 0x800)  -- SQLITE_DETERMINISTIC
        OR name IN ('fts3_tokenizer', 'sqlite_offset')
"""
DATE_FUNCTIONS = ("date", "datetime", "julianday", "strftime", "time", "timediff", "unixepoch")
LOCAL_TABLES = ("dbstat", "pragma_", "sqlite_dbpage", "sqlite_stmt")
ON_TABLES = (sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_CREATE_INDEX, sqlite3.SQLITE_CREATE_TRIGGER)

Result = int | list[tuple[Any, ...]]  # the rows of a statement, or the number that it has changed


class Guard:
    """Runs statements, and refuses those that could make members differ or stop."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db, self.refused = db, ""
        self.written: set[str] = set()
        # Functions are replaced, because an authorizer sees neither defaults nor arguments.
        for name, count in db.execute(UNSAFE_FUNCTIONS).fetchall():
            db.create_function(name, count, partial(self.refuse, f"{name}()"))
        for name in DATE_FUNCTIONS:
            db.create_function(name, -1, partial(self.fixed_date, name), deterministic=True)

    def execute(self, command: bytes) -> Result:
        self.refused, self.written = "", set()
        self.db.set_authorizer(self.authorize)
        try:
            cursor = self.db.execute(command.decode())
            rows = cursor.fetchall()
        except (sqlite3.DatabaseError, ValueError) as error:
            if not getattr(error, "sqlite_errorname", "SQLITE_ERROR").startswith(BAD_SQL):
                raise
            if self.refused:
                self.refuse(self.refused)
            raise sqlite3.ProgrammingError(error) from None
        finally:
            self.db.set_authorizer(None)
        for table in self.written:
            self.check_row_ids(table)
        return rows if cursor.description else max(cursor.rowcount, 0)

    def refuse(self, what: str, *_: object) -> NoReturn:
        self.refused = what  # SQLite does not pass on the exception of a function
        raise sqlite3.ProgrammingError(f"{what} cannot be replicated")

    def authorize(self, action: int, *names: str | None) -> int:
        first, second, database, _ = (name or "" for name in names)
        table = second if action in ON_TABLES else first
        if (
            action == sqlite3.SQLITE_PRAGMA
            and first in ("data_version", "page_size")
            and not second
        ):
            pass  # virtual tables read these
        elif action in UNSAFE_ACTIONS:
            self.refused = UNSAFE_ACTIONS[action]
        elif second.lower() == "dbstat" or table.lower().startswith(LOCAL_TABLES):
            self.refused = f"the table {table}"
        elif action == sqlite3.SQLITE_INSERT and database == "temp":
            self.refused = "a temporary object"
        elif action != sqlite3.SQLITE_READ and table == "raft":
            self.refused = "a change of the table raft"
        elif table == "sqlite_sequence":  # INTEGER PRIMARY KEY alone also numbers the rows
            self.refused = "AUTOINCREMENT, whose overflow looks like a full disk,"
        elif action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE):
            self.written.add(table)
        return sqlite3.SQLITE_DENY if self.refused else sqlite3.SQLITE_OK

    def fixed_date(self, name: str, *arguments: Any) -> Any:
        """Call a date function in a generated column, where SQLite refuses to read the clock."""
        columns = [f"c{number}" for number in range(len(arguments))]
        definitions = ", ".join(["id", *columns, f"result AS ({name}({', '.join(columns)}))"])
        with closing(sqlite3.connect(":memory:")) as scratch:
            try:
                scratch.execute(f"CREATE TABLE t ({definitions})")
                scratch.execute(f"INSERT INTO t VALUES (0{', ?' * len(columns)})", arguments)
                return scratch.execute("SELECT result FROM t").fetchone()[0]
            except sqlite3.OperationalError as error:
                self.refuse(f"this call of {name}() ({error})")

    def check_row_ids(self, table: str) -> None:
        """Once a table has the largest row ID, SQLite chooses further ones at random."""
        has_ids = "SELECT 1 FROM pragma_table_list(?) WHERE type IN ('table', 'shadow') AND NOT wr"
        quoted = table.replace('"', '""')
        largest = f'SELECT 1 FROM "{quoted}" WHERE _rowid_ = {2**63 - 1}'
        if self.db.execute(has_ids, (table,)).fetchall() and self.db.execute(largest).fetchall():
            self.refuse("the largest row ID")


class Database(DiskMachine[Result]):
    def __init__(self, directory: Path) -> None:
        self.path = directory / "db"
        self.open()

    def open(self) -> None:
        self.path.touch(0o600)
        self.db = sqlite3.connect(self.path, check_same_thread=False)
        self.db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL")
        self.db.executescript("PRAGMA journal_size_limit=16777216")  # a restore fills the WAL
        self.db.execute("CREATE TABLE IF NOT EXISTS raft AS SELECT 0 AS applied")
        self.guard = Guard(self.db)

    def close(self) -> None:
        self.db.close()

    def applied_index(self) -> int:
        return int(self.db.execute("SELECT applied FROM raft").fetchone()[0])

    def apply(self, command: bytes, index: int) -> Result:
        with self.db:
            self.db.execute("BEGIN IMMEDIATE")
            result = self.guard.execute(command)
            self.db.execute("REPLACE INTO raft (rowid, applied) VALUES (1, ?)", (index,))
        return result

    def query(self, sql: str) -> Result:
        with closing(sqlite3.connect(f"{self.path.absolute().as_uri()}?mode=ro", uri=True)) as db:
            return db.execute(sql).fetchall()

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
        # Unlike a rename, this is one transaction, which other connections notice.
        with closing(sqlite3.connect(directory / "db")) as source:
            source.backup(self.db)


def input_lines() -> asyncio.Queue[str]:
    """Queue the lines of input and then "", in a thread that does not keep the program alive."""
    loop, lines = asyncio.get_running_loop(), asyncio.Queue[str]()

    def read() -> None:
        try:
            with open(0) as stdin:
                for line in stdin:
                    loop.call_soon_threadsafe(lines.put_nowait, line)
        finally:
            loop.call_soon_threadsafe(lines.put_nowait, "")

    threading.Thread(target=read, daemon=True).start()
    return lines


async def main(id: int, ports: list[int], home: Path) -> None:
    addresses = {number: f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
    disk = FileDirectory.open(home / "log")
    log, transport = disk.log(Identity("replicated-sqlite", str(id))), TcpTransport(addresses[id])
    node = RaftNode(Database(home), log, transport, id=id, founders=addresses, refusals=REFUSALS)
    async with disk, run_raft(node):
        print("ready", flush=True)
        lines = input_lines()
        while sql := await lines.get():
            try:
                if sql.lstrip().lower().startswith("select"):
                    await node.read()
                    result = node.machine.query(sql)
                else:
                    result = await node.propose(sql.encode())
                print(f"{result} changed" if isinstance(result, int) else result, flush=True)
            except (SwarmError, sqlite3.Error) as error:
                print(f"error: {error}", flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("id", type=int)
    parser.add_argument("--ports", type=int, nargs=3, default=[7001, 7002, 7003])
    parser.add_argument("--dir", type=Path, default="replicated-sqlite")
    options = parser.parse_args()
    asyncio.run(main(options.id, options.ports, options.dir / str(options.id)))
