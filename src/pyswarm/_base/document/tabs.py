"""A YAML parser in Python that accepts tabs where YAML 1.2 does (chapter 6.2, "Separation Spaces").

Editors leave tabs between values, before comments and on blank lines, where they have no meaning.
They are forbidden in the indentation, since their width varies. PyYAML's own scanner accepts tabs
only in quotes, and libyaml accepts some. (As in PyYAML, a ``?`` within brackets needs quotes here;
in libyaml it does not.)
"""

from __future__ import annotations

import re
from functools import cache
from typing import Any

BLANKS = (" ", "\t")
LINE_ENDS = "\0\r\n\x85\u2028\u2029"
SURROGATE = re.compile("[\ud800-\udfff]")  # a lone surrogate, which cannot be encoded


@cache
def tab_loader() -> Any:
    """Return the loader class, created on first use so that PyYAML is not imported earlier."""
    import yaml

    class TabLoader(yaml.SafeLoader):
        def scan_to_next_token(self) -> None:
            super().scan_to_next_token()
            while self.peek() == "\t":
                line = self.buffer[self.pointer - self.column : self.pointer]
                mark = self.get_mark()
                self.forward(self.blanks())
                is_indentation = not self.flow_level and not line.strip(" ")
                if is_indentation and self.peek() not in f"#{LINE_ENDS}":
                    raise yaml.scanner.ScannerError(None, None, "a tab in the indentation", mark)
                super().scan_to_next_token()

        def scan_plain_spaces(self, indent: int, start_mark: Any) -> Any:
            length = self.blanks()
            blanks = self.prefix(length)
            if "\t" not in blanks:
                return super().scan_plain_spaces(indent, start_mark)
            self.forward(length)
            if self.peek() in LINE_ENDS:
                return super().scan_plain_spaces(indent, start_mark)
            return [blanks]

        def scan_flow_scalar(self, style: str) -> Any:
            token: Any = super().scan_flow_scalar(style)
            if SURROGATE.search(token.value):
                problem = "found invalid Unicode character escape code"
                raise yaml.scanner.ScannerError(None, None, problem, token.start_mark)
            return token

        def blanks(self) -> int:
            """Return the number of spaces and tabs that come next."""
            length = 0
            while self.peek(length) in BLANKS:
                length += 1
            return length

    return TabLoader
