"""``check_disk_machine`` passes the example's database, and names the mistakes of its variants."""

import os
import runpy
import shutil
import sqlite3
from itertools import count
from pathlib import Path

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.testing import check_disk_machine
from pyswarm.testing.disk_machines import has_unwritten_pages

EXAMPLE = runpy.run_path(str(Path(__file__).parents[3] / "examples/replicated_sqlite.py"))
Database = EXAMPLE["Database"]
COMMANDS = [
    b"CREATE TABLE t (x UNIQUE)",
    b"INSERT INTO t VALUES (1)",
    b"INSERT INTO t VALUES (1)",
    b"INSERT INTO t VALUES (2)",
]


def dump(machine):
    return [line for line in machine.db.iterdump() if "raft" not in line]


def check(machine, commands=COMMANDS, read=dump):
    check_disk_machine(machine, commands, read, refusals=EXAMPLE["REFUSALS"])


class IndexApart(Database):
    def apply(self, command, index):
        with self.db:
            self.db.execute(command.decode())
        with self.db:
            self.db.execute("UPDATE raft SET applied = ?", (index,))


class NoIndex(Database):
    def apply(self, command, index):
        super().apply(command, 0)


class NoRollback(Database):
    def apply(self, command, index):
        try:
            super().apply(command, index)
        except sqlite3.IntegrityError:
            self.db.execute("DELETE FROM t")
            raise


class NeverCommits(Database):
    def apply(self, command, index):
        self.db.execute("UPDATE raft SET applied = ?", (index,))
        self.db.execute(command.decode())


class Counts(Database):
    numbers = count(10)

    def apply(self, command, index):
        super().apply(command.replace(b"2", b"%d" % next(self.numbers)), index)


class CopiesWithoutWal(Database):
    def snapshot_to(self, directory):
        shutil.copy(self.path, directory)


class Links(Database):
    def snapshot_to(self, directory):
        os.symlink(self.path, directory / "db")


class HardLinks(Database):
    def snapshot_to(self, directory):
        self.sync()
        os.link(self.path, directory / "db")

    def sync(self):
        self.db.execute("PRAGMA wal_checkpoint")


class RestoresInPlace(Database):
    def restore_from(self, directory):
        self.close()
        shutil.copyfile(directory / "db", self.path)
        self.open()


class NoFsync(Database):
    def sync(self):
        pass


def test_the_example_passes_also_with_statements_that_interfere_with_it():
    check(Database, [*COMMANDS, b"nonsense", b"ROLLBACK", b"DROP TABLE raft"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("machine", "rule"),
    [
        (IndexApart, "atomically with the data"),
        (NoIndex, "must store its index"),
        (NoRollback, "refused command must change nothing"),
        (NeverCommits, "must write all buffered data"),
        (Counts, "deterministic"),
        (CopiesWithoutWal, "whole state"),
        (Links, "regular file"),
        (HardLinks, "later commands overwrite 'db'"),
        (RestoresInPlace, r"restore_from\(\) must be atomic"),
    ],
)
def test_a_mistake_is_named(machine, rule):
    with pytest.raises(AssertionError, match=rule):
        check(machine)


def test_a_missing_fsync_is_found_where_the_kernel_shows_it(tmp_path):
    (tmp_path / "file").write_bytes(b"x")
    if not has_unwritten_pages(tmp_path / "file"):
        pytest.skip("this kernel or file system does not report unwritten pages")
    with pytest.raises(AssertionError, match="must fsync"):
        for _ in range(3):  # another program's sync() can hide the mistake
            check(NoFsync)


def test_a_check_that_could_not_fail_is_refused():
    with pytest.raises(InvalidArgument, match="must change what read"):
        check(Database, read=lambda machine: None)


def test_a_machine_that_ignores_its_directory_is_refused(tmp_path):
    with pytest.raises(AssertionError, match="all its files in the directory"):
        check(lambda directory: IndexApart(tmp_path))


def test_wrong_arguments_are_named():
    with pytest.raises(InvalidArgument, match="open_machine"):
        check("db")
    with pytest.raises(InvalidArgument, match="read"):
        check(Database, read=lambda: None)
    with pytest.raises(InvalidArgument, match="tuple of exception classes"):
        check_disk_machine(Database, COMMANDS, dump, refusals=[KeyError])
