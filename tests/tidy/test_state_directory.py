"""Whatever the node puts into its state directory has a name that is hidden from tasks.

The source does not say which paths are state directories. In the packages that are given one, every
directory therefore counts as one, unless it is declared in :data:`OTHER_DIRECTORIES`.
"""

from __future__ import annotations

import ast
from contextlib import suppress
from importlib import import_module

import pytest

from pyswarm._io.host.private_paths import is_node_entry
from tidy.source import ROOT

pytestmark = pytest.mark.long

PACKAGES = (
    *("_runtime.", "storage."),
    *("_api.daemon.", "_api.control.", "_api.docker_server.", "_api.sdk.backends."),
)

OTHER_DIRECTORIES = {
    "_runtime.backups.backup": "state_dir / 'raft'",
    "_runtime.cloud.cloud_credentials": "folder",
    "_runtime.backups.object_store": "self._path, location",
    "_runtime.tls.keyfiles": "self.path",
    "_api.sdk.backends.child.supervisor": "temporary.ensure()",
    "_api.sdk.backends.local.task_credentials": "root, root / task.id",
    "storage.directory": "raft",
    "storage.filestorage": "self.directory",
    "storage.snapshots": "self.directory",
    "storage.staging": "path, target",
    "storage.wal": "self.directory",
}
FOR_TASKS = {"tmp"}  # the tasks' hosts files, if the host has no temporary directory


def joined_paths(tree):
    """Yield the directory and the name in each expression that joins two parts of a path."""
    for node in ast.walk(tree):
        match node:
            case ast.BinOp(directory, ast.Div(), name):
                yield directory, name
            case ast.Call(ast.Attribute(directory, "joinpath"), [name, *_]):
                yield directory, name
            case ast.Call(ast.Name("Path") | ast.Attribute(_, "join"), [directory, name, *_]):
                yield directory, name


def text_of(name, module):
    """Return the value of a literal, an f-string or a constant, or else None."""
    match name:
        case ast.Constant(value):
            return value
        case ast.JoinedStr(parts):
            return "".join(str(text_of(part, module) or 1) for part in parts)
        case ast.FormattedValue(value):
            return text_of(value, module)
        case ast.Name(constant) | ast.Attribute(_, constant) if constant.isupper():
            with suppress(NameError):
                return eval(ast.unparse(name), vars(import_module(f"pyswarm.{module}")))
    return None


def visible_names(module, source):
    others = OTHER_DIRECTORIES.get(module, "").split(", ")
    for directory, name in joined_paths(ast.parse(source)):
        shown = ast.unparse(directory)
        if (module.startswith(PACKAGES) and shown not in others) or shown.endswith("state_dir"):
            text = text_of(name, module)
            if isinstance(text, str) and text not in FOR_TASKS and not is_node_entry(text):
                yield text


def test_the_node_gives_its_files_only_names_that_tasks_do_not_see():
    found, package = [], ROOT / "src" / "pyswarm"
    assert all(package.joinpath(*name.split(".")).is_dir() for name in PACKAGES)
    for path in package.rglob("*.py"):
        module = ".".join(path.relative_to(package).with_suffix("").parts)
        source = path.read_text(encoding="utf-8")
        if module.startswith(PACKAGES) or "state_dir" in source:
            found += [f"{module}: {name}" for name in visible_names(module, source)]
    assert not found, "name it state.SOMETHING, or add its directory to OTHER_DIRECTORIES"


@pytest.mark.parametrize(
    ("module", "source", "names"),
    [
        ("_runtime.node", "disk.path / 'tokens'", ["tokens"]),
        ("_runtime.node", "os.path.join(place, f'audit-{number}')", ["audit-1"]),
        ("_runtime.node_disk", "Path(place, TASK_PREFIX)", ["task/"]),
        ("_api.web.server", "config.state_dir.joinpath('sessions')", ["sessions"]),
        ("_runtime.node", "disk.path / 'state.tokens'", []),
    ],
)
def test_a_new_file_with_another_name_is_found(module, source, names):
    assert list(visible_names(module, source)) == names
