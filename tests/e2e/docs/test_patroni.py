"""``examples/patroni_dcs.py`` with three real members of Patroni, each with its PostgreSQL."""

from __future__ import annotations

import ast
import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import psutil
import pytest

from pyswarm import new_secret
from support.swarms import free_ports

EXAMPLE = Path(__file__).parents[3] / "examples" / "patroni_dcs.py"
MEMBERS = ("m1", "m2", "m3")
TIMING = {"ttl": 20, "loop_wait": 2, "retry_timeout": 8}  # Patroni allows no shorter ttl
PATIENCE_S = 180
# PostgreSQL refuses to run as root. In a user namespace, root's files belong to the new user.
AS_USER = ["unshare", "--user", "--map-user=1", "--map-group=1"] if os.getuid() == 0 else []
STREAMING = """
select count(*) filter (where state = 'streaming') = 2 and bool_or(sync_state = 'sync')
from pg_stat_replication
"""


class Members:
    """Three members that form the swarm among themselves."""

    def __init__(self, root, programs):
        self.root, self.running, self.rows = root, {}, 0
        ports = iter(free_ports(9))
        self.addrs = {
            name: {use: f"127.0.0.1:{next(ports)}" for use in ("swarm", "api", "sql")}
            for name in MEMBERS
        }
        shutil.copytree(Path(find_spec("patroni").origin).parent, root / "patroni")
        shutil.copy(EXAMPLE, root / "patroni/dcs/pyswarm.py")
        secret = new_secret()
        for name in MEMBERS:
            (root / f"{name}.yml").write_text(json.dumps(self.config(name, secret, programs)))

    def config(self, name, secret, programs):
        home, addrs = self.root / name, self.addrs[name]
        return {
            "scope": "shop",
            "name": name,
            "restapi": {"listen": addrs["api"], "connect_address": addrs["api"]},
            "pyswarm": {
                "peers": [one["swarm"] for one in self.addrs.values()],
                "secret": secret,
                "listen_addr": addrs["swarm"],
                "data_dir": str(home / "swarm"),
            },
            "bootstrap": {
                "dcs": {**TIMING, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}},
                "initdb": ["data-checksums", "no-sync"],
            },
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": addrs["sql"],
                "connect_address": addrs["sql"],
                "bin_dir": str(programs),
                "data_dir": str(home / "data"),
                "pgpass": str(self.root / f"{name}.pgpass"),
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "authentication": {
                    "superuser": {"username": "postgres", "password": "test"},
                    "replication": {"username": "copy", "password": "test"},
                },
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
                "pg_hba": [f"host {db} all 127.0.0.1/32 trust" for db in ("all", "replication")],
            },
        }

    def start(self, *names):
        for name in names:
            command = [*AS_USER, sys.executable, "-m", "patroni", f"{name}.yml"]
            with (self.root / f"{name}.log").open("a") as log:
                self.running[name] = psutil.Popen(command, cwd=self.root, stdout=log, stderr=log)

    def kill(self, *names):
        """Kill Patroni, and then its PostgreSQL, which is not its child."""
        for name in names:
            patroni = self.running.pop(name)
            processes = patroni.children(recursive=True)
            patroni.kill()
            patroni.wait()
            with suppress(FileNotFoundError, IndexError, psutil.NoSuchProcess):
                data = self.root / name / "data"
                server = psutil.Process(int((data / "postmaster.pid").read_text().split()[0]))
                if str(data) in server.cmdline():
                    server.suspend()
                    processes += [*server.children(), server]
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.kill()

    def sql(self, name, query):
        """Return the first value of the result, or None if the server does not answer."""
        import psycopg

        url = f"postgresql://postgres@{self.addrs[name]['sql']}?connect_timeout=5"
        with suppress(psycopg.OperationalError), psycopg.connect(url, autocommit=True) as db:
            cursor = db.execute(query)
            return cursor.description and cursor.fetchone()[0]
        return None

    def primary(self):
        found = [name for name in MEMBERS if self.sql(name, "select pg_is_in_recovery()") is False]
        assert len(found) < 2, f"two primaries: {found}"
        return found[0] if found else None

    def until(self, what, condition):
        began = time.monotonic()
        while not (result := condition()):
            if time.monotonic() - began > PATIENCE_S:
                logs = [(self.root / f"{name}.log").read_text()[-3000:] for name in MEMBERS]
                pytest.fail("\n\n".join([f"timed out waiting until {what}", *logs]))
            time.sleep(0.5)
        print(f"{what} after {time.monotonic() - began:.1f} s")
        return result

    def settle(self):
        """Wait for a primary with two standbys. Add a row, check that none is lost, and return the
        primary's name."""

        def healthy_primary():
            name = self.primary()
            is_listed = name and self.sql(name, STREAMING) and "Sync Standby" in self.listed()
            return is_listed and name

        name = self.until("two standbys follow a primary", healthy_primary)
        self.sql(name, "create table if not exists orders (n int)")
        insert = "with added as (insert into orders values (1)) select count(*) from orders"
        assert self.sql(name, insert) == self.rows
        self.rows += 1
        return name

    def listed(self):
        command = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()", "-c", "m1.yml"]
        return subprocess.run(
            [*command, "list"], cwd=self.root, capture_output=True, text=True, timeout=PATIENCE_S
        ).stdout


@pytest.fixture
def members(tmp_path):
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    initdb = shutil.which("initdb") or (installed and installed[-1])
    if not (initdb and find_spec("patroni") and find_spec("psycopg")):
        pytest.skip("Patroni, psycopg or PostgreSQL is not installed")
    members = Members(tmp_path, Path(initdb).resolve().parent)
    yield members
    members.kill(*members.running)


@pytest.mark.long
@pytest.mark.release
def test_patroni_survives_a_killed_primary_a_wiped_member_and_a_lost_quorum(members):
    members.start(*MEMBERS)
    primary = members.settle()

    members.kill(primary)
    assert members.until("a standby is promoted", members.primary) != primary
    members.start(primary)
    primary = members.settle()

    wiped = next(name for name in MEMBERS if name != primary)
    members.kill(wiped)
    shutil.rmtree(members.root / wiped)
    members.start(wiped)
    assert members.settle() == primary

    others = [name for name in MEMBERS if name != primary]
    members.kill(*others)
    members.until("the primary has demoted itself", lambda: not members.primary())
    members.start(*others)
    members.settle()


def test_the_example_has_at_most_115_lines_of_code():
    source = EXAMPLE.read_text()
    docstrings = [
        range(node.lineno, node.end_lineno + 1)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    ]
    lines = {number for number, line in enumerate(source.splitlines(), 1) if line.strip()}
    assert len(lines.difference(*docstrings)) <= 115
