"""``printf`` as in Go's ``fmt``: ``%s %v %d %q %t %x %X %o %b %c %U %e %f %g %T %%``.
A directive can select its value by position, as in ``%[2]s``.

As in Go, errors appear in the output instead of raising (``%!d(string=x)``, ``%!s(MISSING)``,
``%!(EXTRA …)``), so that the rest of the text is still printed. A width or precision beyond the
limit becomes ``%!(BADWIDTH)`` or ``%!(BADPREC)``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from pyswarm.errors import TemplateFailure
from pyswarm.model.strings import go_quote
from pyswarm.templating.values import is_int, octets, show_nested, type_of

WIDTH_MAX = 10_000  # Go allows a million; host names and variables need far less
OUTPUT_MAX = 1 << 20
"""The maximum number of characters in a string or in a template's output. It is enough for a config
and a secret of the maximum size."""

_DIRECTIVE = re.compile(
    r"%(?P<flags>[-+# 0]*)(?P<WIDTH>(?:{0})?(?:\d+|\*))?(?:\.(?P<PREC>(?:{0})?(?:\d+|\*)|))?"
    r"(?P<index>{0})?(?P<verb>.)?".format(r"\[[^\]%]{0,20}\]"),
    re.DOTALL,
)


def sprintf(form: str, values: Sequence[object]) -> str:
    """Format ``values`` by ``form``. Raises :class:`TemplateFailure` if the output is too long."""
    parts: list[str] = []
    arguments, end, size = _Arguments(values), 0, 0
    for match in _DIRECTIVE.finditer(form):
        parts.append(form[end : match.start()])
        end = match.end()
        parts.append(text := _format_directive(match, arguments))
        size += len(text)
        if size > OUTPUT_MAX:
            raise TemplateFailure("too much output")
    parts.append(form[end:])
    if arguments.position < len(values) and not arguments.is_reordered:
        extra = ", ".join(map(_with_type, values[arguments.position :]))
        parts.append(f"%!(EXTRA {extra})")
    return "".join(parts)


class _Arguments:
    """The values of one call, and the position of the next."""

    def __init__(self, values: Sequence[object]) -> None:
        self.values, self.position, self.is_reordered = values, 0, False

    def select(self, index: str) -> bool:
        """Move to the value that an index such as ``[2]`` names; return whether there is one."""
        self.is_reordered, digits = True, index[1:-1]
        if is_valid := digits.isdecimal() and 0 < int(digits) <= len(self.values):
            self.position = int(digits) - 1
        return is_valid

    @property
    def has_next(self) -> bool:
        return self.position < len(self.values)

    def take(self) -> object:
        """Return the next value, or None if none is left."""
        if not self.has_next:
            return None
        self.position += 1
        return self.values[self.position - 1]


def _format_directive(match: re.Match[str], arguments: _Arguments) -> str:
    flags, verb = match["flags"], match["verb"]
    if verb is None:
        return "%!(NOVERB)"
    if verb == "%":
        return "%"
    problem, has_valid_indexes = "", True
    numbers: list[int | None] = []
    for part in ("WIDTH", "PREC"):
        index, bracket, text = (match[part] or "").rpartition("]")
        if index:  # Go allows an index before a star, and before the digits of a precision
            has_valid_indexes &= arguments.select(index + bracket) and (
                text == "*" or part == "PREC"
            )
        number = None
        if text == "*":
            number = given if is_int(given := arguments.take()) else None
            problem += "" if number is not None else f"%!(BAD{part})"
        elif text:
            number = int(text) if len(text) < 8 else WIDTH_MAX + 1
        if number is not None and abs(number) > WIDTH_MAX:
            number, problem = None, f"{problem}%!(BAD{part})"
        numbers.append(0 if match[part] == "" else number)
    if match["index"]:
        has_valid_indexes &= arguments.select(match["index"])
    if not has_valid_indexes:
        return f"{problem}%!{verb}(BADINDEX)"
    if not arguments.has_next:
        return f"{problem}%!{verb}(MISSING)"
    if numbers[0] is not None and numbers[0] < 0:
        flags, numbers[0] = flags + "-", -numbers[0]
    return problem + _formatted(verb, flags, numbers[0], numbers[1], arguments.take())


def _formatted(
    verb: str, flags: str, width: int | None, precision: int | None, value: object
) -> str:
    make = _VERBS.get(verb)
    text = make(value, flags, precision) if make else None
    if text is None:
        return f"%!{verb}({_with_type(value)})"
    missing = (width or 0) - len(text)
    if missing <= 0:
        return text
    if "-" in flags:
        return text + " " * missing
    if "0" in flags and isinstance(value, (int, float)):
        sign = text[:1] if text[:1] in ("+", "-", " ") else ""
        return sign + "0" * missing + text[len(sign) :]
    return ("0" if "0" in flags and verb in "sq" else " ") * missing + text


def _with_type(value: object) -> str:
    return "<nil>" if value is None else f"{type_of(value)}={show_nested(value)}"


def _signed(text: str, flags: str) -> str:
    if text.startswith("-"):
        return text
    return ("+" if "+" in flags else " " if " " in flags else "") + text


def _value(value: object, flags: str, precision: int | None) -> str | None:
    if isinstance(value, str):
        return go_quote(value) if "#" in flags else value[:precision]
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        return _signed(show_nested(value), flags)
    return show_nested(value)


def _string(value: object, flags: str, precision: int | None) -> str | None:
    if value is None or isinstance(value, (bool, int, float)):
        return None
    return show_nested(value)[:precision]


def _quoted(value: object, flags: str, precision: int | None) -> str | None:
    if (character := _character(value, flags, precision)) is not None:
        return f"'{go_quote(character)[1:-1]}'"
    text = _string(value, flags, precision)
    return None if text is None else go_quote(text)


def _character(value: object, flags: str, precision: int | None) -> str | None:
    if not is_int(value):
        return None
    return chr(value) if 0 <= value < 0xD800 or 0xE000 <= value < 0x110000 else "\ufffd"


def _unicode(value: object, flags: str, precision: int | None) -> str | None:
    if not is_int(value) or value < 0:
        return None
    return f"U+{value:04X}"


def _integer_formatter(form: str, prefix: str) -> Callable[[object, str, int | None], str | None]:
    def make(value: object, flags: str, precision: int | None) -> str | None:
        if isinstance(value, str) and form == "x":
            return octets(value).hex()
        if not is_int(value):
            return None
        digits = format(abs(value), form).rjust(precision or 0, "0")
        return _signed(
            ("-" if value < 0 else "") + (prefix if "#" in flags else "") + digits, flags
        )

    return make


def _upper_hex(value: object, flags: str, precision: int | None) -> str | None:
    text = _integer_formatter("x", "0x")(value, flags, precision)
    return None if text is None else text.upper()


def _float_formatter(form: str) -> Callable[[object, str, int | None], str | None]:
    def make(value: object, flags: str, precision: int | None) -> str | None:
        if not isinstance(value, float):
            return None
        if form in "gG" and precision is None:
            return _signed(show_nested(value), flags)
        return _signed(format(value, f".{6 if precision is None else precision}{form}"), flags)

    return make


_VERBS: dict[str, Callable[[object, str, int | None], str | None]] = {
    "v": _value,
    "s": _string,
    "q": _quoted,
    "c": _character,
    "U": _unicode,
    "t": lambda value, flags, _: show_nested(value) if isinstance(value, bool) else None,
    "T": lambda value, flags, _: type_of(value),
    "d": _integer_formatter("d", ""),
    "b": _integer_formatter("b", "0b"),
    "o": _integer_formatter("o", "0"),
    "x": _integer_formatter("x", "0x"),
    "X": _upper_hex,
    **{verb: _float_formatter(verb) for verb in "eEfFgG"},
}
