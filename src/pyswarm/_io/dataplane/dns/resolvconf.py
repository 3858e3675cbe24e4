"""The host's resolver configuration, ``/etc/resolv.conf`` (resolv.conf(5))."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import attrs

from pyswarm._io.net.addresses import is_ip

PATH = "/etc/resolv.conf"

PORT = 53

SERVERS_MAX = 8  # the C library uses three

Server = tuple[str, int]


@attrs.frozen
class ResolvConf:
    """The content of the file. ``timeout`` (seconds) and ``attempts`` apply to each server."""

    servers: tuple[Server, ...] = (("127.0.0.1", PORT),)
    search: tuple[str, ...] = ()
    timeout: float = 5.0
    attempts: int = 2
    rotate: bool = False
    use_tcp: bool = False
    options: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> ResolvConf:
        """Read a file's text. Invalid lines are ignored, as the C library does."""
        servers: dict[Server, None] = {}
        search: tuple[str, ...] = ()
        options: list[str] = []
        for line in text.splitlines():
            words = line.split("#")[0].split(";")[0].split()
            if len(words) < 2:
                continue
            if words[0] == "nameserver" and is_ip(words[1]):
                servers[words[1], PORT] = None
            elif words[0] in ("search", "domain"):
                search = tuple(words[1:])  # the last such line counts
            elif words[0] == "options":
                options += words[1:]
        return cls(
            tuple(servers)[:SERVERS_MAX] or (("127.0.0.1", PORT),),
            search,
            float(_number(options, "timeout", 5, 30)),
            _number(options, "attempts", 2, 5),
            "rotate" in options,
            "use-vc" in options,
            tuple(options),
        )


def _number(options: Iterable[str], name: str, default: int, maximum: int) -> int:
    values = [option.partition(":")[2] for option in options if option.startswith(f"{name}:")]
    return min(max(int(values[-1]), 1), maximum) if values and values[-1].isdecimal() else default


class ResolvFile:
    """This host's ``resolv.conf``, which is read again after each change."""

    def __init__(self, path: str | Path = PATH) -> None:
        self._path = Path(path)
        self._stamp: tuple[int, int] | None = None
        self._conf = ResolvConf()

    def read(self) -> ResolvConf:
        """Return the current content."""
        try:
            state = self._path.stat()
            stamp = state.st_mtime_ns, state.st_ino
            if stamp != self._stamp:
                text = self._path.read_text(encoding="utf-8", errors="replace")
                self._conf, self._stamp = ResolvConf.parse(text), stamp
        except OSError:
            self._conf, self._stamp = ResolvConf(), None
        return self._conf
