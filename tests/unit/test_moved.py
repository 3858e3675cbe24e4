"""Old import paths lead to today's objects, without warnings."""

from __future__ import annotations

import pickle
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from unittest import mock

import pytest

import pyswarm
from pyswarm.model import Task, TaskSpec
from pyswarm.moved import MODULES, NAMES


def python(*arguments: str) -> str:
    command = [sys.executable, "-W", "error", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_every_old_module_has_the_objects_of_its_successor() -> None:
    for old, new in MODULES.items():
        then, now = import_module(f"pyswarm.{old}"), import_module(f"pyswarm.{new}")
        own = [name for name, one in vars(now).items() if callable(one) and name[0] != "_"]
        assert all(getattr(then, name) is getattr(now, name) for name in own), old


def test_a_module_that_moved_twice_keeps_its_first_path() -> None:
    paths = {
        "node.turn": "_core.node.turn",
        "docker.swarm.member": "sdk.backends.docker.member",
        "runtime.docker.member": "sdk.backends.docker.member",
        **{f"runtime.daemon.{n}": f"daemon.{n}" for n in ("frames", "listener", "remote", "wire")},
        **{f"runtime.front.{n}": f"sdk.{n}" for n in ("departure", "startup", "traces")},
    }
    for first, second in paths.items():
        one, other = import_module(f"pyswarm.{first}"), import_module(f"pyswarm.{second}")
        assert one.__file__ == other.__file__


def test_an_old_module_can_be_inspected() -> None:
    then, now = import_module("pyswarm.env"), import_module("pyswarm._base.env")
    assert then.__doc__ == now.__doc__
    assert vars(then)["Rng"] is now.Rng


def test_every_old_name_is_its_successor() -> None:
    def resolve(path: str) -> object:
        module, _, name = f"pyswarm.{path}".rpartition(".")
        return getattr(import_module(module), name)

    assert [old for old, new in NAMES.items() if resolve(old) is not resolve(new)] == []


def test_no_old_path_hides_a_module_of_today() -> None:
    paths = {old: Path(pyswarm.__file__).parent.joinpath(*old.split(".")) for old in MODULES}
    taken = [
        old
        for old, path in paths.items()
        if path.with_suffix(".py").exists() or (path / "__init__.py").exists()
    ]
    assert taken == []


@pytest.mark.long
def test_old_paths_work_in_every_form_of_import() -> None:
    code = """
import pyswarm.runtime.front.backup, pyswarm.runtime.front.services as services
from pyswarm.api import *
from pyswarm.runtime import front, storage
from pyswarm.sdk import ServiceHandle
assert services.ServiceHandle is front.ServiceHandle is ServiceHandle
assert callable(front.backup), "the function, as before, and not the module"
print(pyswarm.runtime.storage.wal.__name__, HttpRequest.__name__)
"""
    assert python("-c", code) == "pyswarm.runtime.storage.wal HttpRequest\n"


@pytest.mark.long
def test_an_old_path_runs_as_a_command() -> None:
    assert "usage" in python("-m", "pyswarm.testing.raft_sim", "--help")


@pytest.mark.parametrize("create", [False, True])
def test_a_patch_through_an_old_path_reaches_the_code(create: bool) -> None:
    node = import_module("pyswarm.raftnode.node")
    before = node.PROPOSE_SECONDS
    with mock.patch("pyswarm.runtime.raftnode.node.PROPOSE_SECONDS", -1, create=create):
        assert node.PROPOSE_SECONDS == -1
    assert before == node.PROPOSE_SECONDS


@pytest.mark.parametrize("name", ["runtime.never", "api.never", "api.asks.never"])
def test_a_module_that_never_existed_is_not_found(name: str) -> None:
    with pytest.raises(ModuleNotFoundError):
        import_module(f"pyswarm.{name}")


def test_an_old_pickle_gets_the_defaults_of_later_fields() -> None:
    of_release_6 = (
        b"ccopy_reg\n_reconstructor\n(cpyswarm\nScale\nc__builtin__\nobject\nNtR"
        b"(dVservice\nVweb\nsVreplicas\nI3\nsb."
    )
    assert pickle.loads(of_release_6) == pyswarm.Scale("web", 3)


def test_a_class_with_a_generated_constructor_also_completes_an_old_pickle() -> None:
    task = Task("t1", service_id="s1", spec=TaskSpec(), slot=2)
    state = task.__getstate__()
    del state["incumbent"]
    with mock.patch.object(Task, "__getstate__", lambda _: state):
        data = pickle.dumps(task)
    assert pickle.loads(data) == task


def test_the_template_error_keeps_its_first_path() -> None:
    assert import_module("pyswarm.templating.errors").TemplateError is pyswarm.errors.TemplateError


def test_the_raft_simulator_keeps_what_its_first_release_had() -> None:
    sim = import_module("pyswarm.testing.raft_sim")
    simulation = sim.Simulation(1)
    with pytest.warns(DeprecationWarning, match="faults.disk"):
        assert simulation.disk_delay() == round(1000 * simulation.faults.disk.sync_max_s)
    simulation.add_host(1, bootstrap=True)
    assert simulation.hosts[1].replica.epoch == sim.EPOCH
