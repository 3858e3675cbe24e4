"""A daemon as a process, and a minimal HTTP client for its Engine API."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

START_S = 60.0


READ_BYTES = 1 << 17


@contextmanager
def running(command: list[str], directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a daemon during the block, which begins once the daemon responds."""
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + START_S
        while not _answers(directory / "api.sock"):
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError((directory / "log").read_text()[-2000:])
            time.sleep(0.05)
        yield process
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _answers(path: Path) -> bool:
    try:
        return Client(path).ask("GET", "/_ping")[0] == 200
    except OSError:
        return False


def request(method: str, path: str, body: Any = None) -> bytes:
    raw = b"" if body is None else json.dumps(body).encode()
    more = f"Content-Type: application/json\r\nContent-Length: {len(raw)}\r\n" if raw else ""
    return f"{method} /v1.41{path} HTTP/1.1\r\nHost: docker\r\n{more}\r\n".encode() + raw


class Client:
    """One keep-alive connection."""

    def __init__(self, path: Path) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(str(path))
        self._data = bytearray()
        self._head = self._end = 0
        """The offsets of the body. The end is 0 while unknown, and -1 for a chunked body."""

    def ask(self, method: str, path: str, body: Any = None) -> tuple[int, bytes]:
        """Send one request and return its response."""
        self.socket.sendall(request(method, path, body))
        while (found := self.take()) is None:
            pass
        return found

    def take(self) -> tuple[int, bytes] | None:
        """Read the available bytes, and return the response once it is complete."""
        got = self.socket.recv(READ_BYTES)
        if not got:
            raise OSError("the daemon closed the connection")
        data = self._data
        data += got
        if not self._end and not self._read_head():
            return None
        if len(data) < self._end or (self._end < 0 and not data.endswith(b"0\r\n\r\n")):
            return None
        found = int(data[9:12]), bytes(data[self._head :])
        data.clear()
        self._end = 0
        return found

    def _read_head(self) -> bool:
        """Record the body's offsets. Return False while the headers are incomplete."""
        blank = self._data.find(b"\r\n\r\n")
        if blank < 0:
            return False
        head = self._data[:blank].lower()
        self._head = blank + 4
        if b"transfer-encoding: chunked" in head:
            self._end = -1
        else:
            length = head.partition(b"content-length:")[2].partition(b"\r\n")[0]
            self._end = self._head + int(length or b"0")
        return True
