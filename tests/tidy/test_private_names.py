"""Only ``_io/internals.py`` uses private names of other libraries, and it checks them all."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from pyswarm._io.internals import NEEDS
from tidy.source import FUNCTIONS, Module, called, imports, modules, parse, walk

pytestmark = pytest.mark.long

INTERNALS = "pyswarm._io.internals"
PRIVATE = re.compile(r"_[A-Za-z]\w*")
PRIVATE_PATH = re.compile(
    r"_(asyncio|pytest)\b|(trio|asyncio|anyio|pytest|obstore)(\.\w+)*\._[a-z]"
)
BY_NAME = ("attr", "attrgetter", "methodcaller")

DOCUMENTED = {"_exit", "_getframe", "_current_frames", "_xoptions", "_fields", "_make", "_MEIPASS"}
"""These begin with an underscore, but are in the manuals of Python or PyInstaller."""
DOCUMENTED |= {"_Hash"}  # only in hashlib's stubs

CHECKED = {
    name
    for needs in NEEDS.values()
    for names in needs.values()
    for name in re.findall(r"\w+", names)
}


def is_on_self(node: ast.AST) -> bool:
    return isinstance(node, ast.Attribute) and getattr(node.value, "id", "") in ("self", "cls")


def defined_names(module: Module) -> Iterator[str]:
    for node in walk(module.tree):
        if isinstance(node, (*FUNCTIONS, ast.ClassDef)):
            yield node.name
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        elif is_on_self(node) and isinstance(node.ctx, ast.Store):
            yield node.attr


def private_attributes(module: Module) -> Iterator[tuple[ast.AST, str]]:
    """Yield the private attributes that a module uses, also through ``getattr`` and the like."""
    for node in walk(module.tree):
        names: list[str] = []
        if isinstance(node, ast.Attribute):
            names = [node.attr]
        elif isinstance(node, ast.Call) and called(node)[1].endswith(BY_NAME):
            strings = (one.value for one in node.args if isinstance(one, ast.Constant))
            names = [name for text in strings for name in str(text).split(".")]
        yield from ((node, name) for name in names if PRIVATE.fullmatch(name))


def foreign_uses(module: Module, own_names: set[str]) -> Iterator[str]:
    local_names = set(defined_names(module))
    for node, name in private_attributes(module):
        # Our own classes share names such as `_runner` with those of trio and asyncio.
        known = local_names if name in CHECKED and not is_on_self(node) else own_names
        if name not in known and name not in DOCUMENTED:
            yield f"{module.place(node)} uses {name}"
    for found in imports(module):
        if PRIVATE_PATH.match(found.target):
            yield f"{module.place(found.node)} imports {found.target}"
    for node in walk(module.tree):
        if isinstance(node, ast.Constant) and PRIVATE_PATH.match(str(node.value)):
            yield f"{module.place(node)} names {node.value}"


def test_no_other_module_uses_private_names_of_a_library() -> None:
    others = [module for name, module in modules().items() if name != INTERNALS]
    own_names = {name for module in others for name in defined_names(module) if name[0] == "_"}
    own_names.add("_due_callbacks")  # `RoundBasedLoop` has it for its subclass
    own_names.add("_operation")  # `operations.py` stores it on functions through `vars`
    assert [use for module in others for use in foreign_uses(module, own_names)] == []


@pytest.mark.parametrize(
    "code",
    [
        "task._runner.tasks",
        "getattr(task, '_fut_waiter', None)",
        "attrgetter('deadlines._heap')",
        "trio._util.is_main_thread()",
        "from trio._core import _run",
        "from _pytest.fixtures import SubRequest",
        "import_module(f'trio._core.{name}')",
    ],
)
def test_the_rule_finds_each_way_to_use_a_private_name(code: str) -> None:
    module = parse("pyswarm.example", modules()[INTERNALS].path, code)
    assert list(foreign_uses(module, {"_runner"}))


def test_the_check_covers_every_private_attribute_that_is_used() -> None:
    module = modules()[INTERNALS]
    used = {name for _, name in private_attributes(module)}
    assert used - set(defined_names(module)) - DOCUMENTED - CHECKED == set()
