"""``printf`` as in Go's ``fmt``: ``%s %v %d %q %t %x %X %o %b %c %U %e %f %g %T %%``.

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

_DIRECTIVE = re.compile(r"%([-+# 0]*)(\d+|\*)?(?:\.(\d+|\*)?)?(.)?", re.DOTALL)


def sprintf(form: str, values: Sequence[object]) -> str:
    """Format ``values`` by ``form``. Raises :class:`TemplateFailure` if the output is too long."""
    parts: list[str] = []
    used_count = end = size = 0
    for match in _DIRECTIVE.finditer(form):
        parts.append(form[end : match.start()])
        end = match.end()
        text, used_count = _format_directive(match, values, used_count)
        parts.append(text)
        size += len(text)
        if size > OUTPUT_MAX:
            raise TemplateFailure("too much output")
    parts.append(form[end:])
    if used_count < len(values):
        extra = ", ".join(map(_with_type, values[used_count:]))
        parts.append(f"%!(EXTRA {extra})")
    return "".join(parts)


def _format_directive(
    match: re.Match[str], values: Sequence[object], used_count: int
) -> tuple[str, int]:
    """Format one directive. Return the text and the number of values used so far."""
    flags, width, precision, verb = match.groups()
    if verb is None:
        return "%!(NOVERB)", used_count
    if verb == "%":
        return "%", used_count
    problem = ""
    numbers: list[int | None] = []
    dotted = "." in match.group()[len(flags) :].split(verb)[0]
    for text, bad in ((width, "WIDTH"), (precision, "PREC")):
        number = None
        if text == "*":
            given = values[used_count] if used_count < len(values) else None
            used_count += 1
            number = given if is_int(given) else None
            problem += "" if number is not None else f"%!(BAD{bad})"
        elif text:
            number = int(text) if len(text) < 8 else WIDTH_MAX + 1
        if number is not None and abs(number) > WIDTH_MAX:
            number, problem = None, f"{problem}%!(BAD{bad})"
        numbers.append(number)
    if dotted and precision is None:
        numbers[1] = 0
    if used_count >= len(values):
        return f"{problem}%!{verb}(MISSING)", max(used_count, len(values))
    if numbers[0] is not None and numbers[0] < 0:
        flags, numbers[0] = flags + "-", -numbers[0]
    text = _formatted(verb, flags, numbers[0], numbers[1], values[used_count])
    return problem + text, used_count + 1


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
