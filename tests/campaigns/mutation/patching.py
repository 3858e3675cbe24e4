"""Changes the code of functions that are already imported. No file is written.

The module's syntax tree is edited and compiled, and each live function gets its new code object.
That also reaches functions that a decorator has wrapped. The edits destroy the tree, so only forked
children call :meth:`Patcher.plant` and :meth:`Patcher.observe`.
"""

from __future__ import annotations

import ast
import builtins
import contextlib
import gc
import operator
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import CodeType, FunctionType

from trio._core._ki import _CODE_KI_PROTECTION_STATUS_WMAP as KI_PROTECTION

from campaigns.mutation.mutants import WITH_OR_WITHOUT_BOUNDARY, Mutant, Outcome

_PROBE = "__mutation_probe__"
_TRUE, _FALSE, _OTHER, _BOUNDARY = (outcome.value for outcome in Outcome)  # Flag's `|` is slow


class Probe:
    """Records the outcomes of the nodes that have mutants. Instrumented code calls it."""

    def __init__(self) -> None:
        self.outcomes: dict[int, int] = defaultdict(int)
        """The bits of :class:`Outcome` by the ``id()`` of the node, which a fork preserves."""

    def value(self, site: int, value: object = None) -> object:
        self.outcomes[site] |= _TRUE if value is True else _FALSE if value is False else _OTHER
        return value

    def compare(self, site: int, name: str, left: object, right: object) -> object:
        if (left < right) != (left <= right):
            self.outcomes[site] |= _BOUNDARY
        return getattr(operator, name)(left, right)


class Patcher:
    """Finds the live functions of some files once, so that each child can patch them quickly."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self._functions: dict[str, list[FunctionType]] = {str(p.resolve()): [] for p in paths}
        gc.unfreeze()  # `get_objects` omits frozen objects
        for one in gc.get_objects():
            if type(one) is FunctionType and one.__code__.co_filename in self._functions:
                self._functions[one.__code__.co_filename].append(one)
        gc.freeze()

    def plant(self, mutant: Mutant) -> None:
        _keep_only_function_at(mutant.module, mutant.node.lineno)
        self._edit(mutant.path, mutant.module, {mutant.node}, lambda _: _mutated(mutant))

    def observe(self, mutants: list[Mutant]) -> Probe:
        """Instrument the nodes of these mutants, without changing what they do."""
        probe, nodes = Probe(), {mutant.node for mutant in mutants}
        setattr(builtins, _PROBE, probe)
        for path, module in {mutant.path: mutant.module for mutant in mutants}.items():
            self._edit(path, module, nodes, _observed)
        return probe

    def _edit(
        self, path: Path, module: ast.Module, nodes: set[ast.AST], edit: Callable[..., ast.AST]
    ) -> None:
        class Editor(ast.NodeTransformer):
            def visit(self, node: ast.AST) -> ast.AST:
                self.generic_visit(node)
                return ast.copy_location(edit(node), node) if node in nodes else node

        filename = str(path.resolve())
        edited = ast.fix_missing_locations(Editor().visit(module))
        codes = defaultdict(list)
        for code in _nested(compile(edited, filename, "exec", dont_inherit=True)):
            codes[code.co_qualname, code.co_firstlineno].append(code)
        for function in self._functions[filename]:
            match codes[function.__code__.co_qualname, function.__code__.co_firstlineno]:
                case [code]:  # two lambdas on one line cannot be told apart
                    _replace_code(function, code)


def _keep_only_function_at(scope: ast.Module | ast.ClassDef, line: int) -> None:
    """Drop all other definitions, since editing and compiling them takes longer than most tests."""
    kept = []
    for node in scope.body:
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            kept.append(node)
        elif node.lineno <= line <= node.end_lineno:
            kept.append(node)
            if isinstance(node, ast.ClassDef):
                _keep_only_function_at(node, line)
    scope.body = kept


def _replace_code(function: FunctionType, code: CodeType) -> None:
    """Trio records ``enable_ki_protection`` by code object, and has no public way to read it."""
    with contextlib.suppress(KeyError):
        KI_PROTECTION[code] = KI_PROTECTION[function.__code__]
    function.__code__ = code


def _nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested(constant)


def _mutated(mutant: Mutant) -> ast.AST:
    """The original node stays in the code, because a function must keep its free variables."""
    old, new = mutant.node, mutant.replacement
    if isinstance(old, ast.stmt):
        return ast.If(ast.Constant(True), [new], [old])
    if isinstance(new, ast.Constant):  # a forced condition keeps its side effects
        return ast.Subscript(ast.Tuple([old, new], ast.Load()), ast.Constant(1), ast.Load())
    return ast.IfExp(ast.Constant(True), new, old)


def _observed(node: ast.stmt | ast.expr) -> ast.AST:
    def call(method: str, *arguments: ast.expr) -> ast.Call:
        function = ast.Attribute(ast.Name(_PROBE, ast.Load()), method, ast.Load())
        return ast.Call(function, [ast.Constant(id(node)), *arguments], [])

    match node:
        case ast.stmt():
            return ast.If(ast.Constant(True), [ast.Expr(call("value")), node], [])
        case ast.Compare(ops=[op], comparators=[right]) if type(op) in WITH_OR_WITHOUT_BOUNDARY:
            name = {ast.Lt: "lt", ast.LtE: "le", ast.Gt: "gt", ast.GtE: "ge"}[type(op)]
            return call("value", call("compare", ast.Constant(name), node.left, right))
    return call("value", node)
