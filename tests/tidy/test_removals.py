"""Only ``remove_tree`` removes directory trees, because it alone stops at mounts and links."""

import ast
import re

import pytest

from tidy.source import FUNCTIONS, called, imports, modules, parse, strings, walk

pytestmark = pytest.mark.long

RECURSIVE = {"shutil.rmtree", "shutil.move", "os.removedirs", "tempfile.TemporaryDirectory"}
WALKS = {"walk", "fwalk", "rglob"}
LISTINGS = {"iterdir", "scandir", "listdir"}
CHANGES = {"unlink", "remove", "rmdir", "chown", "lchown", "fchown", "chmod"}
COMMAND = re.compile(r"^(rm|chown|chmod) +-\w*[rR]")


def recursive_changes(module):
    yield from (one.target for one in imports(module) if one.target in RECURSIVE)
    yield from filter(COMMAND.match, strings(module))
    for node in walk(module.tree):
        if isinstance(node, ast.Attribute) and ast.unparse(node) in RECURSIVE:
            yield ast.unparse(node)
        if isinstance(node, FUNCTIONS):
            calls = {called(call)[1] for call in walk(node) if isinstance(call, ast.Call)}
            texts = {ast.unparse(call.func) for call in walk(node) if isinstance(call, ast.Call)}
            calls_itself = {node.name, f"self.{node.name}"} & texts
            is_recursive = calls & WALKS or (calls_itself and calls & LISTINGS)
            if is_recursive and calls & CHANGES:
                yield node.name


def test_no_other_code_removes_or_changes_a_tree():
    found = [(name, one) for name, module in modules().items() for one in recursive_changes(module)]
    assert found == [("pyswarm._io.host.temporary", "shutil.rmtree")]  # for Windows


@pytest.mark.parametrize(
    "source",
    [
        "from shutil import rmtree",
        "with tempfile.TemporaryDirectory(): pass",
        "def f(top):\n for path in top.rglob('*'): os.chown(path, 0, 0)",
        "def f(top):\n for path in top.iterdir(): f(path)\n top.rmdir()",
        "run('rm -rf x')",
    ],
)
def test_a_recursive_change_is_found(source, tmp_path):
    assert list(recursive_changes(parse("pyswarm.new", tmp_path / "new.py", source)))
