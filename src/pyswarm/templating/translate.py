"""Translates the syntax tree to a jinja2 tree in which every operation is a call of the engine.

No name, attribute or item of the template becomes a name, attribute or item in jinja2: ``.A.B``
becomes the call ``field(site, dot, "A", "B")`` on plain data, and a variable becomes a numbered
storage *cell*. jinja2 only runs blocks, loops, ``and`` and ``or``, text, and those calls, in its
sandbox. A *site* is a numbered position in the template that an error message may have to report.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from jinja2 import nodes

from pyswarm.templating import syntax
from pyswarm.templating.functions import LAZY
from pyswarm.templating.lexer import Lexer

DEPTH_MAX = 50
"""The maximum nesting of calls. Python allows 200 nested parentheses, and a call takes up to
three."""


class Translator:
    """Creates a jinja2 tree; afterwards ``sites`` has the position and text of each site, by
    number."""

    def __init__(self, lexer: Lexer) -> None:
        self._lexer = lexer
        self.sites: list[tuple[int, str]] = []
        self._dots: list[int] = []
        self._next_dot = -1  # `with` and `range` store `.` in cells with negative numbers

    def template(self, tree: Sequence[syntax.Node]) -> nodes.Template:
        made = nodes.Template(self._list(tree))
        made.set_lineno(1)
        return made

    # -- blocks

    def _list(self, tree: Sequence[syntax.Node]) -> list[Any]:
        return [self._node(child) for child in tree]

    def _node(self, node: syntax.Node) -> Any:
        match node:
            case syntax.Text(text):
                return nodes.Output([nodes.TemplateData(text)])
            case syntax.Pipeline():
                method = "hide" if node.cells else "show"
                return nodes.Output([self._call(method, self._pipeline(node, 1))])
            case syntax.Jump(keyword):
                return nodes.Break() if keyword == "break" else nodes.Continue()
            case syntax.Block():
                return self._block(node)

    def _block(self, block: syntax.Block) -> Any:
        if block.keyword == "range":
            return self._range(block)
        test = self._pipeline(block.pipeline, 1)
        if block.keyword == "if":
            return self._branches(block, test)
        dot = self._new_dot()
        test = self._call("put", nodes.Const(dot), test)
        body = self._inside(dot, block.body)
        return nodes.If(test, body, [], self._list(block.otherwise))

    def _branches(self, block: syntax.Block, test: Any) -> Any:
        """Translate ``else if`` to jinja2's ``elif``, which is not nested."""
        statement = nodes.If(test, self._list(block.body), [], [])
        rest = block.otherwise
        while len(rest) == 1 and isinstance(rest[0], syntax.Block) and rest[0].keyword == "if":
            test = self._pipeline(rest[0].pipeline, 1)
            statement.elif_.append(nodes.If(test, self._list(rest[0].body), [], []))
            rest = rest[0].otherwise
        statement.else_ = self._list(rest)
        return statement

    def _range(self, block: syntax.Block) -> Any:
        pipeline = block.pipeline
        stored = self._new_dot()
        value = self._call("put", nodes.Const(stored), self._commands(pipeline, 1))
        dot = self._new_dot()
        site = self._site(pipeline.position, str(pipeline))
        each = self._call("each", site, value, nodes.Const(dot), *map(nodes.Const, pipeline.cells))
        body = self._inside(dot, block.body)
        target = nodes.Name("round", "store")
        # jinja2 also runs a loop's `else` if every iteration ended in `break` or `continue`.
        is_empty = nodes.Not(self._call("cell", nodes.Const(stored)))
        otherwise = nodes.If(is_empty, self._list(block.otherwise), [], [])
        return nodes.For(target, each, body, [otherwise], None, False)

    def _new_dot(self) -> int:
        self._next_dot -= 1
        return self._next_dot

    def _inside(self, dot: int, body: Sequence[syntax.Node]) -> list[Any]:
        self._dots.append(dot)
        translated = self._list(body)
        self._dots.pop()
        return translated

    # -- expressions

    def _call(self, name: str, *args: Any) -> Any:
        return nodes.Call(nodes.Name(name, "load"), list(args), [], None, None)

    def _site(self, position: int, text: str) -> Any:
        self.sites.append((position, text))
        return nodes.Const(len(self.sites) - 1)

    def _fail(self, position: int, text: str, message: str) -> Any:
        return self._call("fail", self._site(position, text), nodes.Const(message))

    def _pipeline(self, pipeline: syntax.Pipeline, depth: int) -> Any:
        value = self._commands(pipeline, depth)
        for cell in pipeline.cells:
            value = self._call("put", nodes.Const(cell), value)
        return value

    def _commands(self, pipeline: syntax.Pipeline, depth: int) -> Any:
        depth += len(pipeline.commands)
        if depth > DEPTH_MAX:
            raise self._lexer.error("the expression is nested too deeply", pipeline.position)
        value = None
        for command in pipeline.commands:
            value = self._command(command, value, depth)
        return value

    def _command(self, command: syntax.Command, final: Any, depth: int) -> Any:
        first, *rest = command.args
        if isinstance(first, syntax.Function):
            args = [self._term(arg, depth) for arg in rest]
            return self._function(first, command, args if final is None else [*args, final])
        at = first.position, str(first)
        if rest or final is not None:
            if isinstance(first, (syntax.Field, syntax.Variable, syntax.Chain)) and first.names:
                what = f"{first.names[-1]} has arguments but cannot be invoked as function"
                return self._fail(*at, what)
            return self._fail(*at, f"can't give argument to non-function {command.args[0]}")
        if isinstance(first, syntax.Literal) and first.value is None:
            return self._fail(*at, "nil is not a command")
        return self._term(first, depth)

    def _function(self, function: syntax.Function, command: syntax.Command, args: list[Any]) -> Any:
        if function.name in LAZY:
            if not args:
                what = f"wrong number of args for {function.name}: want at least 1 got 0"
                return self._fail(function.position, function.name, what)
            return self._lazy(nodes.And if function.name == "and" else nodes.Or, args)
        name = self._site(function.position, function.name)
        command_site = self._site(command.position, str(command))
        return self._call("call", name, command_site, *args)

    def _lazy(self, join: Any, args: list[Any]) -> Any:
        """Join the arguments as a balanced tree, so that many arguments do not cause deep
        nesting."""
        if len(args) == 1:
            return args[0]
        middle = len(args) // 2
        return join(self._lazy(join, args[:middle]), self._lazy(join, args[middle:]))

    def _term(self, term: syntax.Term, depth: int) -> Any:
        match term:
            case syntax.Literal(value):
                return nodes.Const(value)
            case syntax.Dot():
                return self._dot()
            case syntax.Field(names):
                return self._fields(self._dot(), names, term)
            case syntax.Variable(name, cell, names):
                site = self._site(term.position, str(term))
                variable = self._call("variable", site, nodes.Const(cell), nodes.Const(name))
                return self._fields(variable, names, term)
            case syntax.Chain(inner, names):
                return self._fields(self._pipeline(inner, depth + 1), names, term)
            case syntax.Pipeline():
                return self._pipeline(term, depth + 1)
            case syntax.Function():
                return self._function(term, syntax.Command((term,), term.position), [])

    def _dot(self) -> Any:
        return self._call("cell", nodes.Const(self._dots[-1] if self._dots else 0))

    def _fields(self, value: Any, names: Sequence[str], term: syntax.Term) -> Any:
        if not names:
            return value
        site = self._site(term.position, str(term))
        return self._call("field", site, value, *map(nodes.Const, names))
