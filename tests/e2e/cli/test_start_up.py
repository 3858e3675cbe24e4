"""What a command imports, and what it does to the garbage collector."""

from __future__ import annotations

import gc
import subprocess
import sys
from importlib import import_module

import click
import pytest

from pyswarm import CallableExecutor, cli
from pyswarm.blocking import Cluster
from pyswarm.cli.commands import MODULES, pyswarm
from support.lazy_imports import MACHINERY

READS = """
import contextlib, io, sys
from pyswarm.cli import main

state = sys.argv[1]
for words in "ps", "node ls", "ls", "status", "secret ls":
    sys.argv = ["pyswarm", "--on", state, *words.split()]
    with contextlib.redirect_stdout(io.StringIO()):
        try:
            main()
        except SystemExit as end:
            assert not end.code
    print(*sys.modules)
"""
UNUSED_BY_READS = MACHINERY | {
    *("pyswarm._core.store", "pyswarm._core.docker_api", "pyswarm._base.document"),
    *("pyswarm.model.session", "pyswarm.daemon_client", "pyswarm.compose"),
    *("pyswarm.cli.services", "pyswarm.cli.swarm", "rich", "yaml"),
}


def test_commands_that_only_read_import_neither_the_node_nor_other_commands(tmp_path):
    with Cluster.open_or_init(tmp_path, shared=True, executor=CallableExecutor()):
        output = subprocess.check_output([sys.executable, "-c", READS, tmp_path], text=True)
    _, nodes, services, _, everything = (set(line.split()) for line in output.splitlines())
    assert "pyswarm.model.keywords.build" not in nodes  # each set includes the earlier ones
    assert "pyswarm.model.requests" not in services
    assert not everything & UNUSED_BY_READS


def test_every_command_is_found_in_the_module_that_is_listed_for_it():
    for module, names in MODULES.items():
        defined = vars(import_module(module)).values()
        commands = [one for one in defined if isinstance(one, click.Command)]
        assert all(pyswarm.commands[name] in commands for name in names.split())


def collector_state():
    return gc.isenabled(), gc.get_threshold(), list(gc.callbacks)


def test_main_leaves_the_collector_of_its_caller_alone(monkeypatch):
    monkeypatch.setattr(sys, "argv", ["pyswarm", "version"])
    monkeypatch.setattr(gc, "freeze", pytest.fail)
    before = collector_state()
    with pytest.raises(SystemExit, match="0"):
        cli.main()
    assert collector_state() == before


def test_the_script_pauses_the_collector_except_for_a_daemon(monkeypatch, tmp_path):
    seen, usual = [], gc.get_threshold()
    monkeypatch.setattr(sys, "argv", ["pyswarm", "daemon", "--state-dir", str(tmp_path)])
    monkeypatch.setattr("signal.signal", lambda *_: seen.append(gc.get_threshold()[0]))
    monkeypatch.setattr("pyswarm.cli.daemon.run", lambda _: seen.append(gc.get_threshold()))
    monkeypatch.setattr(gc, "freeze", lambda: seen.append("frozen"))
    with pytest.raises(SystemExit, match="0"):
        cli.script()
    assert seen[-3:] == [cli.PAUSE_OBJECTS, usual, "frozen"]
