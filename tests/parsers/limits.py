"""Hostile inputs for every parser, run under memory and CPU limits.

Run it as ``PYTHONPATH=tests python -m parsers.limits``. The inputs are deeply nested, or declare
more data than they contain. Each must be parsed or rejected.
"""

from __future__ import annotations

import resource
import signal
import sys
import traceback
from pathlib import Path

from parsers import PARSERS

MEMORY_MAX = 512 << 20
"""The bytes allowed beyond what the process uses once all parsers are loaded."""

CPU_S = 2.0
"""The CPU time allowed for one input."""

DEEP = 20_000
BOMBS = {
    "arrays": b"[" * DEEP,
    "objects": b'{"a":' * DEEP,
    "lists": b"- " * DEEP,
    "parentheses": b"{{" + b"(" * DEEP,
    "blocks": b"{{if 1}}" * DEEP,
    "defaults": b"${A:-" * DEEP,
    "packed arrays": b"\x91" * DEEP,
    "packed mappings": b"\x81\x01" * DEEP,
    "an array of 4 G items": b"\xdd\xff\xff\xff\xff",
    "a text of 4 GB": b"\xdb\xff\xff\xff\xff",
    "ranges": b"services: {web: {image: a, ports: [%s]}}" % (b"'1-65535:1-65535'," * DEEP),
    "doubled lines": b"A0=ab\n" + b"".join([b"A%d=$A%d$A%d\n" % (n + 1, n, n) for n in range(99)]),
    "digits": b"9" * DEEP,
    "spaces": b" " * DEEP,
}


class TooSlow(BaseException):
    """An input exceeded its time limit."""


def main() -> int:
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + MEMORY_MAX, used + MEMORY_MAX))
    signal.signal(signal.SIGVTALRM, stop)
    broken = 0
    for name, parser in PARSERS.items():
        right = parser.right[0]
        for bomb, data in BOMBS.items():
            for before in (b"", right[: len(right) // 2]):
                signal.setitimer(signal.ITIMER_VIRTUAL, CPU_S)
                try:
                    parser.read(before + data)
                except parser.refuses:
                    pass
                except BaseException as error:
                    broken += 1
                    where = traceback.extract_tb(error.__traceback__)[-1]
                    print(f"{name}: {bomb}: {error!r:.200} at {where.filename}:{where.lineno}")
    signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    return 1 if broken else 0


def stop(*_: object) -> None:
    raise TooSlow


if __name__ == "__main__":
    sys.exit(main())
