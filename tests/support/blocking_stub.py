"""Generates ``src/pyswarm/blocking.pyi``, which type checkers and editors read.

It copies the public members of every API class from the source, without ``async``. Names in
annotations are traced to their definitions: API classes, streams and blocks become their blocking
counterparts, aliases that contain one of them are copied, and everything else is imported.
"""

from __future__ import annotations

import ast
import builtins
import copy
import functools
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pyswarm
from pyswarm import blocking
from pyswarm._api.sdk.operations import ApiObject

SOURCE = Path(pyswarm.__file__).parent
STUB = SOURCE / "blocking.pyi"
COMMAND = ".ci/regenerate"
WIDTH = 100

HEAD = f"""# Generated from the asynchronous API by `{COMMAND}`.
# ruff: noqa
# fmt: off
"""
HANDWRITTEN = """
from pyswarm._io.loops import LoopThread
from pyswarm._api.sdk.sync import Block as Block, Startable as Startable, Stream as Stream
from pyswarm._api.sdk.sync import SyncProxy, to_blocking

Part = Startable
Portal = LoopThread
Shadow = SyncProxy
shadowed = to_blocking
"""
COUNTERPARTS = {
    ("pyswarm._api.sdk.operations", "ApiObject"): "SyncProxy",
    ("pyswarm._api.sdk.streams", "Stream"): "Stream",
    ("collections.abc", "AsyncIterator"): "Stream",
    ("pyswarm._io.loops.startable", "Startable"): "Startable",
    ("contextlib", "AbstractAsyncContextManager"): "Startable",
}
CLOSEABLE = ("pyswarm._io.loops.startable", "Closeable")
DUNDERS = {"__aiter__": "__iter__", "__getitem__": "__getitem__", "__call__": "__call__"}
DECORATORS = {
    "classmethod": "classmethod",
    "property": "property",
    "cached_property": "property",
    "overload": "overload",
}

Symbol = tuple[str, str]
"""A module and a name that it defines; the name is empty for the module itself."""
Function = ast.FunctionDef | ast.AsyncFunctionDef


def file_of(module: str) -> Path | None:
    if module.split(".")[0] != "pyswarm":
        return None
    path = SOURCE.joinpath(*module.split(".")[1:])
    return next(
        (one for one in (path / "__init__.py", path.with_suffix(".py")) if one.exists()), None
    )


def checked_statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements that a type checker sees."""
    for node in body:
        if isinstance(node, ast.If):
            is_hidden = ast.unparse(node.test) == "not TYPE_CHECKING"
            yield from checked_statements(node.orelse if is_hidden else node.body)
        else:
            yield node


@functools.cache
def names_of(module: str) -> dict[str, ast.stmt | Symbol]:
    """Return the definition or the origin of each name of a module."""
    file = file_of(module)
    assert file is not None
    package = module if file.name == "__init__.py" else module.rpartition(".")[0]
    found: dict[str, ast.stmt | Symbol] = {}
    for node in checked_statements(ast.parse(file.read_text()).body):
        if isinstance(node, ast.Import):
            found |= {one.asname or one.name: (one.name, "") for one in node.names}
        elif isinstance(node, ast.ImportFrom):
            origin = ".".join(filter(None, (package if node.level else "", node.module)))
            found |= {one.asname or one.name: (origin, one.name) for one in node.names}
        elif isinstance(node, ast.ClassDef | Function):
            found[node.name] = node
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            found[ast.unparse(target)] = node
    return found


def definition(module: str, name: str) -> Symbol:
    """Follow imports to the module that defines a name."""
    if not name or file_of(module) is None:
        return module, name
    found = names_of(module).get(name)
    if isinstance(found, ast.stmt):
        return module, name
    if found is None or found == (module, name):
        return (f"{module}.{name}", "") if file_of(f"{module}.{name}") else ("builtins", name)
    return definition(*found)


def symbol_of(module: str, node: ast.expr) -> Symbol | None:
    """Return what a name, or an attribute of a module, refers to."""
    if isinstance(node, ast.Name):
        return definition(module, node.id)
    if (
        isinstance(node, ast.Attribute)
        and (owner := symbol_of(module, node.value))
        and not owner[1]
    ):
        return definition(owner[0], node.attr)
    return None


def api_classes() -> dict[Symbol, ast.ClassDef]:
    """Return the API classes, with base classes before their subclasses."""
    modules = [
        "pyswarm.cluster",
        "pyswarm.daemon_client",
        "pyswarm._api.daemon.rpc_methods",
    ]
    modules += [
        ".".join(file.relative_to(SOURCE.parent).with_suffix("").parts)
        for file in sorted(SOURCE.glob("_api/sdk/**/[a-z]*.py"), key=lambda file: file.name)
        if "backends" not in file.parts
    ]
    found = [
        (len(cls.__mro__), (module, name), node)
        for module in modules
        for name, node in names_of(module).items()
        if isinstance(node, ast.ClassDef)
        and isinstance(cls := getattr(import_module(module), name, None), type)
        and issubclass(cls, ApiObject)
        and cls is not ApiObject
    ]
    return {symbol: node for _, symbol, node in sorted(found, key=lambda one: one[0])}


class Stub:
    """The text of the stub, and the names that it needs."""

    def __init__(self) -> None:
        self.classes = api_classes()
        self.names: dict[Symbol, str] = COUNTERPARTS | {one: one[1] for one in self.classes}
        self.imports: list[str] = []
        self.aliases: list[str] = []

    def text(self) -> str:
        classes = [
            "\n".join(self.write_class(module, node)) for (module, _), node in self.classes.items()
        ]
        docstring = ast.get_docstring(ast.parse((SOURCE / "blocking.py").read_text()))
        parts = [f'{HEAD}"""{docstring}\n"""\n', "import builtins", *sorted(self.imports)]
        exported = ["__all__ = [", *(f'    "{name}",' for name in blocking.__all__), "]\n"]
        return "\n".join(
            [*parts, HANDWRITTEN, *exported, *self.aliases, "", "\n\n".join(classes), ""]
        )

    # -- names

    def name(self, symbol: Symbol) -> str:
        """Return the stub's name for a symbol, and import or copy it if it is new."""
        module, name = symbol
        if module == "builtins":
            assert hasattr(builtins, name), f"{name} is not defined"
            return "builtins.list" if name == "list" else name  # collections have a method `list`
        if symbol not in self.names:
            own = name or module
            while own in self.names.values():
                own += "_"
            self.names[symbol] = own
            if (value := self.blocking_alias(symbol)) is not None:
                self.aliases.append(self.write_alias(module, own, value))
            else:
                renamed = "" if own == name else f" as {own}"
                self.imports.append(f"from {module} import {name}{renamed}")
        return self.names[symbol]

    def blocking_alias(self, symbol: Symbol) -> ast.expr | None:
        """Return the value of an alias or type variable that mentions an API class."""
        node = names_of(symbol[0]).get(symbol[1]) if file_of(symbol[0]) else None
        if not isinstance(node, ast.Assign | ast.AnnAssign) or node.value is None:
            return None
        value = unquoted(node.value)
        for part in ast.walk(value):
            used = symbol_of(symbol[0], part) if isinstance(part, ast.expr) else None
            if used and used != symbol and (used in self.classes or self.blocking_alias(used)):
                return value
        return None

    def write_alias(self, module: str, name: str, value: ast.expr) -> str:
        if isinstance(value, ast.Call):  # a type variable, whose first argument is its name
            value = ast.Call(value.func, [ast.Constant(name), *value.args[1:]], value.keywords)
            return f"{name} = {self.type(module, value)}"
        return f"{name}: {self.name(('typing', 'TypeAlias'))} = {self.type(module, value)}"

    def type(self, module: str, annotation: ast.expr) -> str:
        """Return an annotation of ``module`` in the stub's names."""
        stub = self

        class Rename(ast.NodeTransformer):
            def visit(self, node: ast.AST) -> ast.AST:
                symbol = symbol_of(module, node) if isinstance(node, ast.expr) else None
                return ast.Name(stub.name(symbol)) if symbol else self.generic_visit(node)

        return ast.unparse(Rename().visit(unquoted(annotation)))

    # -- classes

    def write_class(self, module: str, cls: ast.ClassDef) -> Iterator[str]:
        is_block = any(symbol_of(module, base) == CLOSEABLE for base in cls.bases)
        bases = [
            self.type(module, base) for base in cls.bases if symbol_of(module, base) != CLOSEABLE
        ]
        if is_block:
            generic = [base for base in bases if base.startswith("Generic[")]
            own = cls.name + "".join(generic).removeprefix("Generic")
            bases = [base for base in bases if base not in ("SyncProxy", *generic)]
            bases += [f"Block[{own}]", *generic]
        yield f"class {cls.name}({', '.join(bases)}):"
        yield from docstring_of(cls, "    ") or ["    ..."]
        body = list(checked_statements(cls.body))
        overloaded = {
            one.name
            for one in body
            if isinstance(one, Function) and "overload" in decorators_of(one)
        }
        attributes = dict(self.attributes(module, body))
        yield from (f"    {name}: {text}" for name, text in attributes.items())
        for node in body:
            if not isinstance(node, Function) or (node.name[0] == "_" and node.name not in DUNDERS):
                continue
            if node.name not in overloaded or "overload" in decorators_of(node):
                implementation = [one for one in body if getattr(one, "name", "") == node.name][-1]
                yield from self.write_method(module, node, implementation)

    def attributes(self, module: str, body: list[ast.stmt]) -> Iterator[tuple[str, str]]:
        """Yield the names and types of the public attributes of a class and its ``__init__``."""
        init = next(
            (one for one in body if isinstance(one, Function) and one.name == "__init__"), None
        )
        parameters = {one.arg: one.annotation for one in init.args.args} if init else {}
        for node in [*body, *(init.body if init else ())]:
            if isinstance(node, ast.AnnAssign):
                target, annotation = ast.unparse(node.target), node.annotation
            elif isinstance(node, ast.Assign) and ast.unparse(node.targets[0]).startswith("self."):
                target, value = ast.unparse(node.targets[0]), node.value
                annotation = (
                    value.func
                    if isinstance(value, ast.Call)
                    else parameters.get(ast.unparse(value))
                )
            else:
                continue
            name = target.removeprefix("self.")
            if name[0] != "_" and (target != name or node in body):
                assert annotation is not None, f"{module}: {target} needs an annotation"
                if not ast.unparse(annotation).startswith("ClassVar[type"):
                    yield name, self.type(module, annotation)

    def write_method(self, module: str, node: Function, implementation: Function) -> Iterator[str]:
        decorators = decorators_of(node)
        for decorator in decorators:
            is_builtin = hasattr(builtins, decorator)
            yield f"    @{decorator if is_builtin else self.name(('typing', decorator))}"
        assert node.returns is not None
        is_constructor = "classmethod" in decorators
        returns = (
            self.name(("typing", "Self")) if is_constructor else self.type(module, node.returns)
        )
        start, end = f"    def {DUNDERS.get(node.name, node.name)}(", f") -> {returns}:"
        parameters = list(self.parameters(module, node.args))
        if len(line := start + ", ".join(parameters) + end) <= WIDTH:
            yield line
        else:
            yield from (start, *(f"        {one}," for one in parameters), f"    {end}")
        yield from (
            docstring_of(node, " " * 8) or docstring_of(implementation, " " * 8) or ["        ..."]
        )

    def parameters(self, module: str, args: ast.arguments) -> Iterator[str]:
        def written(arg: ast.arg, default: ast.expr | None = None) -> str:
            text = arg.arg + (f": {self.type(module, arg.annotation)}" if arg.annotation else "")
            if default is None:
                return text
            is_literal = not any(isinstance(part, ast.Name) for part in ast.walk(default))
            return f"{text} = {ast.unparse(default) if is_literal else '...'}"

        positional = [*args.posonlyargs, *args.args]
        defaults = [None] * (len(positional) - len(args.defaults)) + args.defaults
        for number, (arg, default) in enumerate(zip(positional, defaults, strict=True), 1):
            yield written(arg, default)
            if number == len(args.posonlyargs):
                yield "/"
        if args.vararg or args.kwonlyargs:
            yield "*" + (written(args.vararg) if args.vararg else "")
        yield from map(written, args.kwonlyargs, args.kw_defaults)
        if args.kwarg:
            yield f"**{written(args.kwarg)}"


def unquoted(annotation: ast.expr) -> ast.expr:
    """Return a copy of an annotation or type variable in which forward references are parsed."""
    node = copy.deepcopy(annotation)
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        try:
            return ast.parse(node.value, mode="eval").body
        except SyntaxError:  # a constant, not a type
            return node
    if isinstance(node, ast.Call):
        for keyword in node.keywords:
            keyword.value = unquoted(keyword.value)
    return node


def decorators_of(node: Function) -> list[str]:
    names = [ast.unparse(one).rpartition(".")[2] for one in node.decorator_list]
    return [DECORATORS[name] for name in names if name in DECORATORS]


def docstring_of(node: ast.ClassDef | Function, indent: str) -> list[str]:
    text = ast.get_docstring(node)
    if text is None:
        return []
    text = text.replace("\\", "\\\\") + ("\n" if "\n" in text or text.endswith('"') else "")
    return [indent + line if line else "" for line in f'"""{text}"""'.splitlines()]
