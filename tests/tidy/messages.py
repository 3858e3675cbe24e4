"""Finds code that reads the message of a task, a node or an update, or the text of a warning.

The source has no types here, so messages are recognized by name. Comparing one message with
another only notices a change or a repetition, and is allowed.
"""

from __future__ import annotations

import ast
import re

from tidy.source import Module, walk

MESSAGE = re.compile(
    r"(.*\.)?(err|warning)|.*\.message"
    r"|(.*\.)?(rolled_back|record|explanation|found|outcome|exited)\.reason"
)
OF_EXCEPTION = re.compile(r"(error|refusal|refused|reason|\w+\(\))\.message")
STRING_METHOD = re.compile(
    r"(starts|ends)with|remove(pre|suf)fix|r?(partition|split|find|index)|count|lower|casefold"
)
PATTERN_METHOD = re.compile(r"(full)?match|search|find(all|iter)|subn?")
NO_MESSAGE = {"HUNG_MARK"}  # a part of an id


def read_messages(module: Module) -> list[int]:
    """The lines that compare, search or cut a message, or that look for a stored text."""
    stored = {
        alias.asname or alias.name
        for node in walk(module.tree)
        if isinstance(node, ast.ImportFrom) and node.module == "pyswarm.model.rules.stored_texts"
        for alias in node.names
    } - NO_MESSAGE

    def is_marker(node: ast.expr) -> bool:
        if isinstance(node, ast.Tuple | ast.List | ast.Set):
            return any(map(is_marker, node.elts))
        if isinstance(node, ast.Attribute):
            return ast.unparse(node.value) in ("Mistake", "stored_texts")
        return isinstance(node, ast.Name) and node.id in stored

    def reads(node: ast.AST) -> bool:
        match node:
            case ast.Compare(ops=[ast.Is() | ast.IsNot()]):
                return False
            case ast.Compare(left, [operator, *_], [right, *_]):
                if is_marker(left) or is_marker(right):
                    return True
                if isinstance(operator, ast.In | ast.NotIn) and _is_message(right):
                    return not _is_message(left)
                sides = (left, right)
                return any(map(_is_message, sides)) and any(map(_is_fixed, sides))
            case ast.Call(ast.Attribute(owner, method), arguments):
                if STRING_METHOD.fullmatch(method) or PATTERN_METHOD.fullmatch(method):
                    return any(_is_message(one) or is_marker(one) for one in (owner, *arguments))
            case ast.Subscript(subject, ast.Slice()) | ast.Match(subject):
                return _is_message(subject)
        return False

    return [node.lineno for node in walk(module.tree) if reads(node)]


def _is_message(node: ast.expr) -> bool:
    if not isinstance(node, ast.Name | ast.Attribute):
        return False
    name = ast.unparse(node)
    return bool(MESSAGE.fullmatch(name)) and not OF_EXCEPTION.fullmatch(name)


def _is_fixed(node: ast.expr) -> bool:
    """Whether it is a literal or a constant."""
    if isinstance(node, ast.Name | ast.Attribute):
        return ast.unparse(node).rpartition(".")[2].isupper()
    return isinstance(node, ast.Constant | ast.JoinedStr | ast.Tuple | ast.List | ast.Set)
