"""pytest loads the plug-in in every project, where it must not change the results."""

import subprocess
import sys

import pytest

TESTS = """
import os, pathlib, unittest
import pytest

def broken(*args, **options):
    raise RuntimeError("patched")

@pytest.mark.parametrize("name", ["os.path.realpath", "os.lstat", "pathlib.Path.resolve"])
def test_patched(monkeypatch, name):
    monkeypatch.setattr(name, broken)
    assert not name

def test_deleted_directory(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    assert False

class Response(Exception):
    def __getattr__(self, name):
        if name.startswith("_pyswarm"):
            raise KeyError(name)
        raise AttributeError(name)

def test_error_with_dynamic_attributes():
    raise Response()

class Case(unittest.TestCase):
    pass

setattr(Case, "test_random[seed1]", lambda self: None)
"""


@pytest.mark.long
def test_a_suite_without_pyswarm_has_the_same_results_with_the_plugin(tmp_path):
    (tmp_path / "test_application.py").write_text(TESTS)
    argv = [sys.executable, "-m", "pytest", "-v", "--showlocals"]
    output = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True).stdout
    assert "5 failed, 1 passed" in output and "name = 'os.lstat'" in output
    assert "pyswarm could not" not in output
