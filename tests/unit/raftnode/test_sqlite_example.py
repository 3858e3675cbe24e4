"""The SQLite example refuses what would make its members differ or stop."""

import runpy
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

EXAMPLE = runpy.run_path(str(Path(__file__).parents[3] / "examples/replicated_sqlite.py"))

VALUES = """random() randomblob(4) last_insert_rowid() changes() total_changes() sqlite_version()
    CURRENT_TIMESTAMP CURRENT_DATE date() datetime('NOW') strftime('%s') julianday(x)
    time(0,'localtime') date(x'6e6f77')"""
UNSAFE = [
    *(f"UPDATE t SET x = {value}" for value in VALUES.split()),
    "INSERT INTO defaults (time) VALUES (1)",
    "INSERT INTO defaults (chance) VALUES (1)",
    "INSERT INTO t SELECT file FROM pragma_database_list",
    "INSERT INTO t SELECT * FROM pragma_data_version",
    "INSERT INTO t (rowid) VALUES (9223372036854775807)",
    "CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT)",
    "WITH r AS (SELECT 1 UNION ALL SELECT 1 FROM r) INSERT INTO t SELECT * FROM r",
    *("PRAGMA wal_checkpoint", "PRAGMA foreign_keys=ON", "ATTACH ':memory:' AS other"),
    *("COMMIT", "ROLLBACK", "SAVEPOINT s", "CREATE TEMP TABLE u (x)", "CREATE TABLE temp.u (x)"),
    *("DROP TABLE RAFT", "DELETE FROM raft", "ALTER TABLE raft RENAME TO other"),
    "CREATE TRIGGER g BEFORE INSERT ON raft BEGIN SELECT RAISE(IGNORE); END",
]


@pytest.fixture
def database(tmp_path):
    with closing(EXAMPLE["Database"](tmp_path)) as database:
        database.apply(b"CREATE TABLE t AS SELECT 'now' AS x", 1)
        yield database


def test_an_unsafe_or_invalid_statement_is_refused_and_changes_nothing(database):
    defaults = b"time DEFAULT CURRENT_TIME, chance DEFAULT (random())"
    database.apply(b"CREATE TABLE defaults (%b)" % defaults, 2)
    before = list(database.db.iterdump())
    for sql in UNSAFE:
        with pytest.raises(EXAMPLE["REFUSALS"], match="cannot be replicated"):
            pytest.fail(f"{sql} gave {database.apply(sql.encode(), 3)}")
    for command in b"\xff", b"\0", b"VACUUM", b"SELECT 1; SELECT 2", b"SELECT CAST(x'ff' AS TEXT)":
        with pytest.raises(EXAMPLE["REFUSALS"]):
            database.apply(command, 3)
    assert list(database.db.iterdump()) == before


def test_deterministic_statements_work(database):
    results = {
        "INSERT INTO t VALUES (date('2030-01-31', '+1 day')) RETURNING x": [("2030-02-01",)],
        "WITH c AS (SELECT count(*) FROM t) SELECT * FROM c": [(2,)],
        "ALTER TABLE t RENAME TO u": 0,
        "ALTER TABLE u ADD COLUMN raft": 0,
        "UPDATE u SET raft = upper(x) WHERE x LIKE 'n%'": 1,
        "CREATE VIRTUAL TABLE words USING fts5(text)": 0,
        "INSERT INTO words SELECT x FROM u": 2,
        "DELETE FROM words WHERE words MATCH 'now'": 1,
        "DROP TABLE u": 0,
    }
    assert {sql: database.apply(sql.encode(), n) for n, sql in enumerate(results, 2)} == results


def test_a_restore_works_beside_a_reader_which_then_sees_it(database, tmp_path):
    (copy := tmp_path / "copy").mkdir()
    with closing(EXAMPLE["Database"](copy)) as peer:
        peer.apply(b"CREATE TABLE t AS SELECT 7", 5)
    with closing(sqlite3.connect(database.path)) as reader:
        reader.execute("BEGIN")
        assert reader.execute("SELECT * FROM t").fetchall() == [("now",)]
        database.restore_from(copy)
        reader.rollback()
        assert reader.execute("SELECT * FROM t").fetchall() == [(7,)]
    assert (database.applied_index(), database.query("SELECT * FROM t")) == (5, [(7,)])
