"""Derives the mutants of a source file from its syntax tree.

A mutant replaces one node inside a function. It deletes a statement, ignores a condition, changes a
comparison, drops an argument of ``min`` or ``max``, moves ``+ 1`` by one, or flips a boolean
keyword argument. Assertions, log lines and the texts of errors are left alone.
"""

from __future__ import annotations

import ast
import hashlib
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Flag, auto
from pathlib import Path


class Outcome(Flag):
    """What a node did while a test ran. A test can only notice a mutant if the node had an outcome
    that the mutant changes, so all other tests are skipped."""

    TRUE = auto()
    FALSE = auto()
    OTHER = auto()  # a statement ran, or an expression gave something other than a bool
    BOUNDARY = auto()  # an ordering compared equal values
    ANY = TRUE | FALSE | OTHER


@dataclass(frozen=True, eq=False)
class Mutant:
    id: str
    """Stays the same when other code of the file changes, so that reports can be reused."""
    path: Path
    module: ast.Module
    function: str
    node: ast.stmt | ast.expr
    replacement: ast.stmt | ast.expr
    changes: Outcome

    @property
    def lines(self) -> range:
        return range(self.node.lineno, (self.node.end_lineno or self.node.lineno) + 1)

    def __str__(self) -> str:
        old, new = (_one_line(node) for node in (self.node, self.replacement))
        return f"[{self.id}] {self.path}:{self.node.lineno}: {old}  ->  {new}"


WITH_OR_WITHOUT_BOUNDARY = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}
_OPPOSITES = {
    ast.Lt: ast.GtE,
    ast.Gt: ast.LtE,
    ast.Eq: ast.NotEq,
    ast.Is: ast.IsNot,
    ast.In: ast.NotIn,
}
_OPPOSITES |= {second: first for first, second in _OPPOSITES.items()}

_TEXT_FUNCTION = re.compile(
    r"__repr__|__str__|_?(describe|explain|advice|hint)\w*|\w*_(hint|text)s?"
)
_LOG_CALL = re.compile(r"(\w+\.)*_?(log|logger|warnings)\.(debug|info|warn\w*|error|exception)")
_TEXT_KEYWORDS = ("hint", "message", "details")
_SHOWN_CHARACTERS = 110

_Change = tuple[ast.stmt | ast.expr, ast.stmt | ast.expr, Outcome]


def mutants_of(path: Path) -> list[Mutant]:
    """Return all mutants of a file, in the order of their lines."""
    module = ast.parse(path.read_bytes())
    found, seen = [], Counter[str]()
    for function, parent in _nodes_in_functions(module):
        for node, replacement, changes in _changes(parent):
            name = f"{path} {function} {ast.unparse(node)} {ast.unparse(replacement)}"
            seen[name] += 1
            id = hashlib.sha256(f"{name} {seen[name]}".encode()).hexdigest()[:8]
            found.append(Mutant(id, path, module, function, node, replacement, changes))
    return sorted(found, key=lambda mutant: mutant.node.lineno)


def _nodes_in_functions(
    node: ast.AST, scope: str = "", is_inside: bool = False
) -> Iterator[tuple[str, ast.AST]]:
    """Yield each node of a function's body, with the function's qualified name."""
    if _is_text(node):
        return
    if is_inside:
        yield scope, node
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        scope = f"{scope}.{node.name}"
        is_inside = is_inside or not isinstance(node, ast.ClassDef)
        children = node.body
    else:
        children = [] if isinstance(node, ast.Raise) else ast.iter_child_nodes(node)
    for child in children:
        yield from _nodes_in_functions(child, scope, is_inside)


def _is_text(node: ast.AST) -> bool:
    match node:
        case ast.Assert() | ast.JoinedStr():
            return True
        case ast.FunctionDef(name=name):
            return bool(_TEXT_FUNCTION.fullmatch(name))
        case ast.Expr(value=ast.Call(func=function)):
            return bool(_LOG_CALL.fullmatch(ast.unparse(function)))
        case ast.keyword(arg=name):
            return name in _TEXT_KEYWORDS
    return False


def _changes(node: ast.AST) -> Iterator[_Change]:
    """Yield the node or child to replace, its replacement, and the outcomes that this changes."""
    match node:
        case (
            ast.Raise()
            | ast.AugAssign()
            | ast.Delete()
            | ast.Expr(value=ast.Call() | ast.Await())
            | ast.Assign(targets=[ast.Attribute() | ast.Subscript(), *_])
        ):  # not assignments to local variables, whose loss is a mere NameError
            yield node, ast.Pass(), Outcome.ANY
        case ast.If(test=test) | ast.IfExp(test=test):
            yield from (_forced(test, True), _forced(test, False))
        case ast.comprehension(ifs=tests):
            yield from (_forced(test, True) for test in tests)
        case ast.BoolOp(op=op, values=operands):
            yield from (_forced(operand, isinstance(op, ast.And)) for operand in operands)
        case ast.UnaryOp(op=ast.Not()):
            yield node, ast.Call(ast.Name("bool", ast.Load()), [node.operand], []), Outcome.ANY
        case ast.Compare():
            yield from _other_comparisons(node)
        case ast.Call(func=ast.Name(id="min" | "max")):
            yield from _other_extremes(node)
        case ast.BinOp(op=ast.Add() | ast.Sub(), right=ast.Constant(value=int(number))):
            for other in (number - 1, number + 1):
                yield node, ast.BinOp(node.left, node.op, ast.Constant(other)), Outcome.ANY
        case ast.keyword(value=ast.Constant(value=bool(flag))):
            yield node.value, ast.Constant(not flag), Outcome.ANY


def _forced(condition: ast.expr, value: bool) -> _Change:
    unchanged = Outcome.TRUE if value else Outcome.FALSE
    return condition, ast.Constant(value), Outcome.ANY & ~unchanged


def _other_comparisons(node: ast.Compare) -> Iterator[_Change]:
    at_boundary = Outcome.BOUNDARY if len(node.ops) == 1 else Outcome.ANY
    for position, op in enumerate(node.ops):
        for table, changes in ((WITH_OR_WITHOUT_BOUNDARY, at_boundary), (_OPPOSITES, Outcome.ANY)):
            if other := table.get(type(op)):
                ops = [*node.ops[:position], other(), *node.ops[position + 1 :]]
                yield node, ast.Compare(node.left, ops, node.comparators), changes


def _other_extremes(call: ast.Call) -> Iterator[_Change]:
    is_starred = any(isinstance(argument, ast.Starred) for argument in call.args)
    if len(call.args) == 2 and not is_starred:
        yield from ((call, argument, Outcome.ANY) for argument in call.args)
    else:
        other = ast.Name("min" if call.func.id == "max" else "max", ast.Load())
        yield call, ast.Call(other, call.args, call.keywords), Outcome.ANY


def _one_line(node: ast.AST) -> str:
    text = ast.unparse(node)
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}..."
