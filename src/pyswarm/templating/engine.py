"""Expands templates within limits.

Templates are untrusted, and are expanded in processes that may hold secrets. So a template only
sees the data that it is given, its output is limited to :data:`OUTPUT_MAX` characters, and its work
to :data:`STEPS_MAX` steps (a look-up, a call, a printed value or a loop iteration) and
:data:`WORK_MAX` intermediate characters. The parser and jinja2 are loaded for the first string that
contains ``{{``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, lru_cache
from typing import TYPE_CHECKING, NoReturn

import attrs

from pyswarm.errors import TemplateError, TemplateFailure
from pyswarm.templating.formats import OUTPUT_MAX
from pyswarm.templating.functions import BUILTINS, LAZY, MANY, text_of
from pyswarm.templating.lexer import Lexer, line_and_column
from pyswarm.templating.values import field_of, show, type_of

if TYPE_CHECKING:
    from jinja2 import Environment, Template

STEPS_MAX = 20_000
"""The maximum number of steps that one expansion may take. That many steps take a few hundredths of
a second."""
WORK_MAX = 4 * OUTPUT_MAX  # the most characters that all steps together may create
CACHED_TEXT_MAX = 4096
CACHE_MAX = 512  # the most cached templates; services reuse the same few templates
NAME = "expansion"  # the name of every template in Swarm's error messages
Lookup = Callable[[str], str]
"""A custom function from string to string. It reports errors as :class:`TemplateFailure`."""
ToText = Callable[[object], str]


@attrs.frozen(eq=False)
class Program:
    """A parsed and translated template."""

    text: str = attrs.field(repr=False)
    template: Template
    sites: Sequence[tuple[int, str]] = attrs.field(repr=False)


def expand(
    text: str,
    data: object,
    *,
    functions: Mapping[str, Lookup] | None = None,
    converters: Mapping[str, Callable[[object], str]] | None = None,
) -> str:
    """Expand a template: replace what is between ``{{`` and ``}}``, as Go's text/template does.

    ``data`` is the value of ``.``: a mapping (of mappings, lists, strings, numbers, None) or a
    :class:`Struct`. ``functions`` are additional functions that take one string, and
    ``converters`` take one value of any type. A missing key is an error (``missingkey=error``).

    Raises:
        TemplateError: the template is malformed, refers to a missing key or field, or exceeds a
        limit.
    """
    extra = {name: _with_string_argument(function) for name, function in (functions or {}).items()}
    return _expand(text, data, {**extra, **(converters or {})}, show)


def expand_with_secrets(text: str, data: object, functions: Mapping[str, Lookup]) -> str:
    """Like :func:`expand`, for functions that return secrets: errors show only a value's type."""
    extra = {name: _with_string_argument(function) for name, function in functions.items()}
    return _expand(text, data, extra, lambda value: f"a value of type {type_of(value)}")


def _expand(text: str, data: object, extra: Mapping[str, ToText], in_errors: ToText) -> str:
    if "{{" not in text:
        return text
    read = _compile_cached if len(text) <= CACHED_TEXT_MAX and not extra else _compile
    return _Run(read(text, tuple(extra)), data, extra, in_errors).output()


def _with_string_argument(function: Lookup) -> ToText:
    return lambda value: function(text_of(value))


def check(text: str, *, functions: Sequence[str] = ()) -> None:
    """Raise :class:`TemplateError` if a template is malformed, whatever its data."""
    if "{{" in text:
        _compile(text, tuple(functions))


def _compile(text: str, extra: tuple[str, ...] = ()) -> Program:
    from pyswarm.templating.parser import Parser
    from pyswarm.templating.translate import Translator

    try:
        tree = Parser(text, NAME, (*BUILTINS, *LAZY, *extra)).parse()
        translator = Translator(Lexer(text, NAME))
        template = _environment().from_string(translator.template(tree))
    except RecursionError, SyntaxError, MemoryError:  # Python's own limits for nested code
        raise TemplateError(f"template: {NAME}: nested too deeply") from None
    return Program(text, template, translator.sites)


_compile_cached = lru_cache(CACHE_MAX)(_compile)


@cache
def _environment() -> Environment:
    from jinja2.sandbox import ImmutableSandboxedEnvironment

    environment = ImmutableSandboxedEnvironment(cache_size=0, autoescape=False, optimized=False)
    for names in (environment.globals, environment.filters, environment.tests):
        names.clear()
    return environment


class _Run:
    """One expansion. The translated template can call nothing but the methods of this class."""

    def __init__(
        self, program: Program, data: object, extra: Mapping[str, ToText], in_errors: ToText
    ) -> None:
        self._program = program
        self._extra, self._in_errors = extra, in_errors
        self._cells: dict[int, object] = {0: data}
        self._steps = self._work = 0

    def output(self) -> str:
        parts: list[str] = []
        size = 0
        names = ("show", "hide", "field", "call", "cell", "variable", "put", "each", "fail")
        try:
            for part in self._program.template.generate({n: getattr(self, n) for n in names}):
                parts.append(part)
                size += len(part)
                if size > OUTPUT_MAX:
                    raise TemplateError(
                        f"template: {NAME}: makes more than {OUTPUT_MAX} characters"
                    )
        except RecursionError:
            raise TemplateError(f"template: {NAME}: nested too deeply") from None
        return "".join(parts)

    def _spend(self, characters: int = 0) -> None:
        self._steps += 1
        self._work += characters
        if self._steps > STEPS_MAX or self._work > WORK_MAX:
            what = f"takes more than {STEPS_MAX} steps"
            if self._work > WORK_MAX:
                what = f"works on more than {WORK_MAX} characters"
            raise TemplateError(f"template: {NAME}: {what}")

    # -- called by the template

    def show(self, value: object) -> str:
        text = show(value)
        self._spend(len(text))
        return text

    def hide(self, value: object) -> str:
        """Discard a value, since an assignment prints nothing."""
        return ""

    def cell(self, number: int) -> object:
        self._spend()
        return self._cells[number]

    def variable(self, site: int, number: int, name: str) -> object:
        if number not in self._cells:  # `and` or `or` has skipped its declaration
            self.fail(site, f"undefined variable: {name}")
        return self.cell(number)

    def put(self, number: int, value: object) -> object:
        self._spend()
        self._cells[number] = value
        return value

    def field(self, site: int, value: object, *names: str) -> object:
        for name in names:
            self._spend()
            try:
                value = field_of(value, name)
            except TemplateFailure as failure:
                self.fail(site, str(failure))
        return value

    def call(self, site: int, whole: int, *args: object) -> object:
        """Call the function that is named at ``site``; ``whole`` is the site of the whole command.
        Sites are explained in ``translate``."""
        name = self._program.sites[site][1]
        function, least, maximum = BUILTINS.get(name) or (self._extra[name], 1, 1)
        if not least <= len(args) <= maximum:
            expected = f"at least {least}" if maximum == MANY else str(least)
            self.fail(site, f"wrong number of args for {name}: want {expected} got {len(args)}")
        self._spend(sum(len(arg) for arg in args if isinstance(arg, str)))
        try:
            value = function(*args)
        except TemplateFailure as failure:
            self.fail(whole, f"error calling {name}: {failure}")
        self._spend(len(value) if isinstance(value, str) else 0)
        return value

    def each(self, site: int, value: object, dot: int, *cells: int) -> Iterator[None]:
        """Iterate over a value, and set the value of ``.`` and the loop variables before each
        iteration. Before the first, and so in ``else``, the variables hold the value itself."""
        self._cells |= dict.fromkeys(cells, value)
        match value:
            case None:
                return
            case Mapping():
                rounds: Iterator[tuple[object, object]] = ((k, value[k]) for k in sorted(value))
            case Sequence() if not isinstance(value, str):
                rounds = iter(enumerate(value))
            case _:
                self.fail(site, f"range can't iterate over {self._in_errors(value)}")
        for key, item in rounds:
            self._spend()
            self._cells[dot] = item
            if cells:
                self._cells[cells[-1]] = item
                if len(cells) == 2:
                    self._cells[cells[0]] = key
            yield

    def fail(self, site: int, message: str) -> NoReturn:
        """Raise an error with its position in the template."""
        position, text = self._program.sites[site]
        line, column = line_and_column(self._program.text, position)
        where = f'template: {NAME}:{line}:{column}: executing "{NAME}" at <{text}>'
        raise TemplateError(f"{where}: {message}", line=line, column=column)
