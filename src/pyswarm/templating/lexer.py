"""The lexer: splits a template into tokens, which are text or the words between ``{{`` and ``}}``.

The syntax is that of Go's ``text/template``. ``{{-`` before a space removes the white space to its
left, and ``-}}`` after a space removes the white space to its right; ``{{/* … */}}`` is a comment.
A string is in ``"…"`` (with escapes) or in back quotes (without escapes), and a character in
``'…'`` is a number. Tokens are created one at a time, so that the first error in reading order is
the one reported.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator

import attrs

from pyswarm.errors import TemplateError
from pyswarm.model.strings import go_quote
from pyswarm.templating.values import octets

SPACES = " \t\r\n"
KEYWORDS = ("if", "else", "end", "with", "range", "break", "continue")
UNSUPPORTED = ("define", "template", "block")
CONSTANTS = {"nil": "nil", "true": "bool", "false": "bool"}

_CLOSE = re.compile(r"\}\}|[ \t\r\n]-\}\}[ \t\r\n]*")
_NUMBER = re.compile(r"[+-]?\.?\d(?:[eEpP][+-]|[\w.])*", re.ASCII)
_WORD = re.compile(r"\w+")
_QUOTED = {
    '"': ("string", re.compile(r'"(?:[^"\\\n]|\\.)*"'), "quoted string"),
    "'": ("character", re.compile(r"'(?:[^'\\\n]|\\.)*'"), "character constant"),
    "`": ("raw", re.compile(r"`[^`]*`"), "raw quoted string"),
}
"""For each opening quote: the kind of token, its pattern, and its name in Go's errors."""
_PUNCTUATION = "()|=,"
_AFTER_WORD = SPACES + ".,|:)("


@attrs.frozen
class Token:
    kind: str
    text: str
    position: int

    def __str__(self) -> str:
        """Return the token as Go's errors show it."""
        if self.kind == "eof":
            return "EOF"
        if self.kind == "keyword":
            return f"<{self.text}>"
        return go_quote(self.text[:10]) + ("..." if len(self.text) > 10 else "")


class Lexer:
    """Splits one template into tokens; ``name`` is the template's name in error messages."""

    def __init__(self, text: str, name: str) -> None:
        self.text = text
        self.name = name
        self._parens = 0

    def error(self, message: str, position: int) -> TemplateError:
        """Return an error at a position; as in Go, the message only has the line."""
        line, column = line_and_column(self.text, position)
        return TemplateError(f"template: {self.name}:{line}: {message}", line=line, column=column)

    def tokens(self) -> Iterator[Token]:
        """Yield all tokens, ending with ``eof``. Raises :class:`TemplateError`."""
        text, position = self.text, 0
        while (start := text.find("{{", position)) >= 0:
            trims = text.startswith("{{-", start) and text[start + 3 : start + 4] in tuple(SPACES)
            plain = text[position:start].rstrip(SPACES) if trims else text[position:start]
            if plain:
                yield Token("text", plain, position)
            inner = start + (4 if trims else 2)
            if text.startswith("/*", inner):
                position = self._comment(inner)
            else:
                yield Token("open", "{{", start)
                position = yield from self._action(inner)
        if position < len(text):
            yield Token("text", text[position:], position)
        yield Token("eof", "", len(text))

    def _close(self, position: int) -> int:
        """Return the position after the end of an action, if it ends here; otherwise -1."""
        match = _CLOSE.match(self.text, position)
        return match.end() if match else -1

    def _comment(self, start: int) -> int:
        end = self.text.find("*/", start + 2)
        if end < 0:
            raise self.error("unclosed comment", start)
        after = self._close(end + 2)
        if after < 0:
            raise self.error("comment ends before closing delimiter", end)
        return after

    def _action(self, position: int) -> Generator[Token, None, int]:
        """Yield the tokens up to the end of an action, and return the position after the action."""
        text = self.text
        self._parens = 0
        while (after := self._close(position)) < 0:
            if position >= len(text):
                raise self.error("unclosed action", position)
            if text[position] in SPACES:
                end = position
                while text[end : end + 1] in tuple(SPACES) and self._close(end) < 0:
                    end += 1
                yield Token("space", text[position:end], position)
            else:
                token = self._token(position)
                yield token
                end = position + len(token.text)
            position = end
        if self._parens:
            raise self.error("unclosed left paren", position)
        yield Token("close", "}}", position)
        return after

    def _token(self, position: int) -> Token:
        text, character = self.text, self.text[position]
        following = text[position + 1 : position + 2]
        if character == ".":
            return self._dotted(position)
        if character == "$":
            return self._word("variable", position, position + 1)
        if character.isdigit() or character in "+-":
            return self._number(position)
        if character == "_" or character.isalpha():
            return self._word("identifier", position, position)
        if character in _QUOTED:
            return self._quoted(position)
        if character == ":":
            if following != "=":
                raise self.error("expected :=", position)
            return Token(":=", ":=", position)
        if character in _PUNCTUATION:
            self._parens += (character == "(") - (character == ")")
            if self._parens < 0:
                raise self.error("unexpected right paren", position)
            return Token(character, character, position)
        raise self.error(f"unrecognized character in action: {unicode_name(character)}", position)

    def _dotted(self, position: int) -> Token:
        if self.text[position + 1 : position + 2].isdigit():
            return self._number(position)
        token = self._word("field", position, position + 1)
        return Token("dot", ".", position) if token.text == "." else token

    def _word(self, kind: str, position: int, start: int) -> Token:
        match = _WORD.match(self.text, start)
        end = match.end() if match else start
        self._must_end(end)
        word = self.text[position:end]
        if kind == "identifier":
            if word in KEYWORDS or word in UNSUPPORTED:
                kind = "keyword"
            kind = CONSTANTS.get(word, kind)
        return Token(kind, word, position)

    def _must_end(self, end: int) -> None:
        """Check that a word is followed by a space, punctuation or the end of its action."""
        following = self.text[end : end + 1]
        if following and following not in _AFTER_WORD and not self.text.startswith("}}", end):
            raise self.error(f"bad character {unicode_name(following)}", end)

    def _number(self, position: int) -> Token:
        match = _NUMBER.match(self.text, position)
        if match is None:
            shown = go_quote(self.text[position : position + 2].rstrip(SPACES + "}"))
            raise self.error(f"bad number syntax: {shown}", position)
        return Token("number", match.group(), position)

    def _quoted(self, position: int) -> Token:
        kind, pattern, name = _QUOTED[self.text[position]]
        match = pattern.match(self.text, position)
        if match is None:
            raise self.error(f"unterminated {name}", position)
        return Token(kind, match.group(), position)


def line_and_column(text: str, position: int) -> tuple[int, int]:
    """Convert a position in ``text`` to its line (from 1) and the bytes before it in that line."""
    before = text[:position]
    start = before.rfind("\n") + 1
    column = len(octets(before[start:]))
    return before.count("\n") + 1, column


def unicode_name(character: str) -> str:
    """Format a character like Go's ``%#U``."""
    shown = f" '{character}'" if character.isprintable() else ""
    return f"U+{ord(character):04X}{shown}"
