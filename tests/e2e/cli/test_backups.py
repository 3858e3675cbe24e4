"""``pyswarm backups``, ``pyswarm restore`` from a continuous backup, and ``daemon --backup``."""

from __future__ import annotations

import errno
import json
import os
import re
import subprocess
import sys
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

import pyswarm
from pyswarm import blocking
from pyswarm._runtime.backups.object_store import DirectoryStore
from pyswarm.cli import backup_progress, backups
from support.swarms import WAIT_S, free_ports

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform != "linux", reason="a daemon")]

COMMAND = [sys.executable, "-m", "pyswarm"]
ENVIRONMENT = {**os.environ, "PYSWARM_SECRET": pyswarm.new_secret()}


def run(*arguments, env=ENVIRONMENT):
    line = [*COMMAND, *map(str, arguments)]
    return subprocess.run(line, env=env, capture_output=True, text=True, check=False)


def test_a_daemons_backup_is_verified_and_restored(tmp_path):
    state, location, addr = tmp_path / "s", tmp_path / "backup", f"127.0.0.1:{free_ports(1)[0]}"
    line = [*COMMAND, "daemon", "--state-dir", state, "--backup", location]
    with subprocess.Popen(line, env=ENVIRONMENT, stderr=subprocess.DEVNULL) as daemon:
        try:
            deadline = time.monotonic() + WAIT_S
            while (done := run("--on", state, "swarm", "init", "--listen-addr", addr)).returncode:
                assert time.monotonic() < deadline and "no daemon" in done.stderr, done.stderr
            with blocking.Cluster.connect(f"unix://{state}/control.sock") as cluster:
                cluster.configs.create("kept", b"x")
        finally:
            daemon.terminate()

    shown = json.loads(run("backups", location, "--verify", "--json").stdout)
    assert shown["is_closed"] and shown["unchecked"] == 0
    wrong = run("backups", location, env={**ENVIRONMENT, "PYSWARM_SECRET": pyswarm.new_secret()})
    assert wrong.returncode == 1 and "another secret" in wrong.stderr
    assert run("restore", location, tmp_path / "new", "--at", "yesterday").returncode == 2
    assert run("restore", location, tmp_path / "new", "--at", shown["latest"]).returncode == 0
    with blocking.Cluster.open(tmp_path / "new") as cluster:
        cluster.wait_ready(timeout=WAIT_S)
        assert (cluster.addr, cluster.configs.get("kept").name) == (addr, "kept")


def test_the_jobs_for_kubernetes_verify_and_restore_with_progress(tmp_path):
    secret = ENVIRONMENT["PYSWARM_SECRET"]
    source = pyswarm.BackupPolicy(tmp_path / "backup", secret=secret)
    with blocking.Cluster.open_or_init(tmp_path / "state", backup=source):
        pass
    values = {"BACKUP": source.location, "TARGET": f"file://{tmp_path}/copy"}
    values["AT"] = datetime.now(UTC).isoformat()

    def run_job(job):
        [container] = job["spec"]["template"]["spec"]["containers"]
        assert "PYSWARM_SECRET" in [variable["name"] for variable in container["env"]]
        _, name, *arguments = (
            re.sub(r"\$\((\w+)\)", lambda match: values[match[1]], word)
            for word in container["command"]
        )
        done = CliRunner().invoke(getattr(backups, name), arguments, env={"PYSWARM_SECRET": secret})
        assert done.exit_code == 0, done.output
        return done

    deploy = Path(__file__).parents[3] / "examples/deploy"
    cron_job = yaml.safe_load((deploy / "verify-cronjob.yaml").read_text())
    verified = run_job(cron_job["spec"]["jobTemplate"])
    assert "Verifying: 0 of" in verified.stderr and "Verified:" in verified.stdout
    restored = run_job(yaml.safe_load((deploy / "restore-job.yaml").read_text()))
    assert "Downloading: 0 of" in restored.stderr and "Restored the state of 2" in restored.stdout


@pytest.mark.parametrize("command", ["restore", "backups"])
def test_progress_continues_while_the_store_fails_or_is_silent(tmp_path, monkeypatch, command):
    source = pyswarm.BackupPolicy(tmp_path / "backup", secret=ENVIRONMENT["PYSWARM_SECRET"])
    with blocking.Cluster.open_or_init(tmp_path / "state", backup=source):
        pass
    lines, repeated, get = [], threading.Event(), DirectoryStore.get
    failures = [OSError(errno.EIO, "Input/output error")]

    def print_line(line, err):
        lines.append(line.partition("] ")[2])
        if sum(line.startswith("Retrying") for line in lines) > 2:
            repeated.set()

    def fail_and_then_stall(store, name, limit_s):
        if name.startswith("snapshots/"):
            if failures:
                raise failures.pop()
            assert repeated.wait(WAIT_S)
        return get(store, name, limit_s)

    monkeypatch.setattr(backup_progress, "REPEAT_EVERY_S", 0.01)
    monkeypatch.setattr(backup_progress, "print_line", print_line)
    monkeypatch.setattr(DirectoryStore, "get", fail_and_then_stall)
    arguments = [source.location, str(tmp_path / "new") if command == "restore" else "--verify"]
    done = CliRunner().invoke(getattr(backups, command), arguments, env=ENVIRONMENT)
    assert done.exit_code == 0, done.output
    assert any(re.fullmatch("Retrying, because .*: Input/output error", line) for line in lines)
