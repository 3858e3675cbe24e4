"""Writes a task's output to log files, in its supervisor. Like that, it is sent to the zygote as
text, and uses the standard library alone.

A log file is named by its generation (``log.000001``), opens with a magic and holds records: time
(seconds, double), stream (1 stdout, 2 stderr), length, bytes of one line without its newline.
"""

import os
import struct
import time

MAGIC = b"pyswarm log 1\n"
RECORD = struct.Struct(">dBI")
LINE_BYTES_MAX = 16384  # a longer line is cut into several: Docker's limit


class Log:
    """The files that hold a task's output; ``files_max`` 0 discards it."""

    def __init__(self, directory: str, size_max: int, files_max: int) -> None:
        self.directory, self.size_max, self.files_max = directory, size_max, files_max
        self.generation, self.size, self.fd = 0, 0, -1
        self.rest = {1: b"", 2: b""}

    def path(self, generation: int) -> str:
        return f"{self.directory}/log.{generation:06d}"

    def turn_over(self) -> None:
        if self.fd >= 0:
            os.close(self.fd)
            self.fd = -1
        self.generation += 1
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
        self.fd = os.open(self.path(self.generation), flags, 0o600)
        self.size = os.write(self.fd, MAGIC)
        old = self.generation - self.files_max
        if old > 0 and os.path.exists(self.path(old)):
            os.unlink(self.path(old))

    def write(self, stream: int, data: bytes) -> bool:
        """Store output; return whether complete lines reached the log."""
        lines = (self.rest[stream] + data).split(b"\n")
        self.rest[stream] = lines.pop()
        while len(self.rest[stream]) > LINE_BYTES_MAX:
            lines.append(self.rest[stream][:LINE_BYTES_MAX])
            self.rest[stream] = self.rest[stream][LINE_BYTES_MAX:]
        if lines and self.files_max:
            self.append(stream, lines)
        return bool(lines)

    def append(self, stream: int, lines: "list[bytes]") -> None:
        now, records, size = time.time(), [], 0
        for line in lines:
            for start in range(0, len(line) or 1, LINE_BYTES_MAX):
                part = line[start : start + LINE_BYTES_MAX]
                records += [RECORD.pack(now, stream, len(part)), part]
                size += RECORD.size + len(part)
                if self.size + size >= self.size_max:
                    self.flush(b"".join(records))
                    records, size = [], 0
        if records:
            self.flush(b"".join(records))

    def flush(self, data: bytes) -> None:
        try:
            if self.fd < 0 or self.size >= self.size_max:
                self.turn_over()
            while data:
                written = os.write(self.fd, data)
                self.size += written
                data = data[written:]
        except OSError:
            # A full disk loses lines, never the task. The next write begins a new file, since this
            # one may end with an incomplete record.
            self.size = self.size_max

    def finish(self) -> None:
        """Write the last line, which may lack its newline."""
        for stream, rest in self.rest.items():
            if rest and self.files_max:
                self.append(stream, [rest])
            self.rest[stream] = b""
