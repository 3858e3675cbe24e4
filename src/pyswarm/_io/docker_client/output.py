"""Parses a container's output as engines send it: frames of two streams, each line with its time.

Without a terminal, each piece is a frame: a byte for the stream, three unused ones, four for the
length. With a terminal, the bytes come as they are. A line that is longer than an engine's buffer
(16 KiB) comes in several frames, each of which begins with a time of its own.
"""

import struct
from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache

from pyswarm._core.agent import LogLine
from pyswarm._core.agent.executor import Stream
from pyswarm._io.docker_client.engine import EngineRefusal

HEAD = struct.Struct(">BxxxL")
STREAMS: dict[int, Stream] = {0: "stdout", 1: "stdout", 2: "stderr"}
PART_BYTES = 16 * 1024  # the size of each part of a long line in Docker, except the last
ENGINE_ERRORS = 3  # the stream on which dockerd reports that it cannot continue


class FrameSplitter:
    """Splits bytes into frames: a stream and its data. In a log, an error of the engine raises
    ``EngineRefusal``. A command's caller sees it on stderr."""

    def __init__(self, *, is_raw: bool = False, is_log: bool = False) -> None:
        self._is_log = is_log
        self._is_raw = is_raw
        self._rest = bytearray()

    def feed(self, data: bytes) -> Iterator[tuple[Stream, bytes]]:
        if self._is_raw:
            yield "stdout", data
            return
        self._rest += data
        while len(self._rest) >= HEAD.size:
            kind, length = HEAD.unpack_from(self._rest)
            end = HEAD.size + length
            if len(self._rest) < end:
                return
            piece = bytes(self._rest[HEAD.size : end])
            del self._rest[:end]
            if kind == ENGINE_ERRORS and self._is_log:
                reason = piece.decode(errors="replace").strip()
                raise EngineRefusal(f"the engine cannot read the rest of the log: {reason}", 500)
            yield STREAMS.get(kind, "stderr"), piece


class LineAssembler:
    """Joins frames with times to whole lines. An unfinished line waits for its end, also from one
    stream to the next. ``last`` is the time of the last frame, as the engine wrote it.

    ``loses_newlines`` is for Docker 20.10, whose driver ``local`` omits a long line's newline.
    """

    def __init__(self, *, is_terminal: bool, is_raw: bool, loses_newlines: bool = False) -> None:
        self._loses_newlines = loses_newlines
        self._is_terminal, self._is_raw = is_terminal, is_raw
        self._unfinished: dict[Stream, tuple[str, bytes]] = {}
        self.last: str = ""
        self._count = 0  # the number of frames with the time `last`
        self.resume()

    def resume(self) -> None:
        """Prepare for a reopened stream, which repeats frames up to the timestamp ``last``."""
        self._frames = FrameSplitter(is_raw=self._is_raw, is_log=True)
        self._raw = b""
        self._repeated = self._count

    def feed(self, data: bytes) -> Iterator[LogLine]:
        """Yield the lines that ``data`` completes."""
        for stream, piece in self._frames.feed(data):
            if self._is_raw:
                *complete, self._raw = (self._raw + piece).split(b"\n")
                for line in complete:
                    yield from self._take("stdout", line + b"\n")
            else:
                yield from self._take(stream, piece)

    def close(self) -> Iterator[LogLine]:
        """Return the last line, which may have no end."""
        if self._raw:
            yield from self._take("stdout", self._raw)
        for stream, (time, data) in self._unfinished.items():
            yield LogLine(stream, seconds(time), data, is_partial=True)
        self._unfinished.clear()

    def _take(self, stream: Stream, piece: bytes) -> Iterator[LogLine]:
        time, _, text = piece.partition(b" ")
        if self._is_raw:  # without frames, each part of a long line repeats the line's time
            text = text.replace(time + b" ", b"")
        at = time.decode("ascii", "replace")
        if self._repeated and _exact_seconds(at) <= _exact_seconds(self.last):
            self._repeated -= at == self.last
            return
        if at != self.last:
            self.last, self._count, self._repeated = at, 0, 0
        self._count += 1
        if stream in self._unfinished:
            at, before = self._unfinished.pop(stream)
            if self._loses_newlines and len(text) < PART_BYTES and not text.endswith(b"\n"):
                text += b"\n"
            text = before + text
        if not text.endswith(b"\n"):
            self._unfinished[stream] = at, text
            return
        text = text[:-1]
        yield LogLine(stream, seconds(at), text.removesuffix(b"\r") if self._is_terminal else text)


def seconds(text: str) -> float:
    """Convert a time as Go writes it, such as ``2024-01-31T10:00:00.123456789Z``, to seconds since
    the epoch; 0 for Go's zero time and for an invalid string."""
    return float(_exact_seconds(text))


def _exact_seconds(text: str) -> Decimal:
    """Like :func:`seconds`, but keep the nanoseconds, which a float would round."""
    head, dot, rest = text.partition(".")
    digits = rest[: len(rest) - len(rest.lstrip("0123456789"))] if dot else ""
    zone = rest[len(digits) :] if dot else ""
    whole = _whole_seconds(head + zone)
    return Decimal(0 if whole is None else f"{whole}.{digits or 0}")


@lru_cache(64)  # the lines of a busy log share their second
def _whole_seconds(text: str) -> int | None:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    return None if moment.year <= 1 else int(moment.timestamp())
