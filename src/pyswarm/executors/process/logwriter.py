"""Writes a task's output to log files. It runs in the task's supervisor.

The zygote receives this file as source code, so it uses only the standard library.

A log file is named by its generation (``log.000001``). It begins with a magic string and holds
records: the time (seconds, double), the stream (1 stdout, 2 stderr), the length, and the bytes of
one line without its newline. If no newline followed, the stream may have the flag ``PARTIAL``.
Records can only be parsed forwards, so an index
(``log.000001.index``) lists the offset of a record every few kilobytes. A reader works without the
index, but more slowly.
"""

import os
import struct
import time

MAGIC = b"pyswarm log 1\n"
RECORD = struct.Struct(">dBI")
OFFSET = struct.Struct(">Q")
PARTIAL = 0x80
"""Only the log of a ``run`` has this flag. Other logs outlive the undoing of an upgrade, and 1.5
stops reading at it."""
DROPPING_S = 60.0
RETRIES = 5  # a cleaner can interrupt a rotation at the files, and at each of four directories
INDEX_STEP_BYTES = 8192  # the bytes of log between two entries of the index

LINE_BYTES_MAX = 1024 * 1024
"""A longer line is split into several, so that output without newlines cannot fill the memory."""


def split_line(line: bytes) -> list[bytes]:
    """Split a line into parts of at most :data:`LINE_BYTES_MAX`, between UTF-8 characters."""
    parts, start = [], 0
    while len(line) - start > LINE_BYTES_MAX:
        limit = start + LINE_BYTES_MAX
        end = next((at for at in range(limit, limit - 4, -1) if line[at] & 0xC0 != 0x80), limit)
        parts.append(line[start:end])
        start = end
    return [*parts, line[start:]]


class Log:
    """The files that hold a task's output. With ``files_max`` 0 the output is discarded.

    With ``stream_bytes``, files are not deleted by their number. The log then keeps enough of each
    stream's last lines to exceed that many bytes, however much is written to the other stream.
    """

    def __init__(
        self,
        directory: str,
        size_max: int,
        files_max: int,
        is_terminal: bool = False,
        stream_bytes: int = 0,
        marks_parts: bool = False,
    ) -> None:
        self.directory: str = directory
        self.size_max: int = size_max
        self.files_max: int = files_max
        self.is_terminal = is_terminal
        self.stream_bytes = stream_bytes
        self._partial = PARTIAL if marks_parts else 0
        self._output: dict[int, dict[int, int]] = {}  # generation → stream → bytes, with newlines
        self.generation: int = 0
        self.size: int = 0
        self.has_lost_lines: bool = False
        self._lost_at = 0.0
        self._fd = -1
        self._indexed = 0  # the last offset in the index
        self._rest = {1: bytearray(), 2: bytearray()}

    def path(self, generation: int) -> str:
        return f"{self.directory}/log.{generation:06d}"

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def rotate(self) -> None:
        """Begin the next file, and delete the oldest one if there are too many."""
        self.close()
        restore_directory(self.directory)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
        self._fd = os.open(self.path(self.generation + 1), flags, 0o600)
        self.generation += 1
        self._indexed = 0
        if self.stream_bytes:
            self.trim_streams()
        else:
            self.delete(self.generation - self.files_max)
        self.size = os.write(self._fd, MAGIC)

    def delete(self, generation: int) -> None:
        remove_file(self.path(generation))
        remove_file(self.path(generation) + ".index")

    def trim_streams(self) -> None:
        """Remove a stream's records from each file whose successors hold more than ``stream_bytes``
        of that stream."""
        later = {1: 0, 2: 0}
        for generation, output in reversed(list(self._output.items())):
            needed = {
                stream: size
                for stream, size in output.items()
                if later[stream] <= self.stream_bytes
            }
            for stream, size in output.items():
                later[stream] += size
            if not needed:
                self.delete(generation)
                del self._output[generation]
            elif needed != output:
                self._output[generation] = needed
                self.keep_only(generation, *needed)

    def keep_only(self, generation: int, stream: int) -> None:
        """Rewrite a complete log file so that it has only the records of ``stream``."""
        path = self.path(generation)
        with open(path, "rb") as old, open(path + ".new", "wb", opener=open_private) as new:
            new.write(old.read(len(MAGIC)))
            while len(header := old.read(RECORD.size)) == RECORD.size:
                _, record_stream, size = RECORD.unpack(header)
                line = old.read(size)
                if record_stream & ~PARTIAL == stream:
                    new.write(header + line)
        remove_file(path + ".index")
        os.rename(path + ".new", path)

    def write(self, stream: int, data: bytes) -> bool:
        """Store output. Return whether it completed a line."""
        rest = self._rest[stream]
        *lines, unfinished = data.split(b"\n")
        if lines:
            lines[0] = bytes(rest) + lines[0]
            rest.clear()
        if self.is_terminal:  # a terminal turns each newline into CR LF
            lines = [line.removesuffix(b"\r") for line in lines]
        rest += unfinished
        self.append(stream, lines)
        if len(rest) > LINE_BYTES_MAX:
            *parts, rest[:] = split_line(bytes(rest))
            self.append(stream, parts, self._partial)
            return True
        return bool(lines)

    def append(self, stream: int, lines: list[bytes], flag: int = 0) -> None:
        if not (lines and self.files_max):
            return
        now, records, size, output = time.time(), [], 0, 0
        for line in lines:
            parts = split_line(line) if len(line) > LINE_BYTES_MAX else (line,)
            for part in parts:
                partial = flag if part is parts[-1] else self._partial
                records += [RECORD.pack(now, stream | partial, len(part)), part]
                size += RECORD.size + len(part)
                output += len(part) + (not partial)
                if size >= INDEX_STEP_BYTES or self.size + size >= self.size_max:
                    self.flush(stream, b"".join(records), output)
                    records, size, output = [], 0, 0
        if records:
            self.flush(stream, b"".join(records), output)

    def flush(self, stream: int, data: bytes, output_bytes: int, retries: int = RETRIES) -> None:
        """Write records that stand for so many bytes of output."""
        try:
            # A file without links was deleted by a cleaner of temporary files.
            if self._fd < 0 or self.size >= self.size_max or not os.fstat(self._fd).st_nlink:
                self.rotate()
            if self.stream_bytes:
                output = self._output.setdefault(self.generation, {})
                output[stream] = output.get(stream, 0) + output_bytes
            while data:
                written = os.write(self._fd, data)
                self.size += written
                data = data[written:]
            if self.size - self._indexed >= INDEX_STEP_BYTES:
                flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
                index = os.open(self.path(self.generation) + ".index", flags, 0o600)
                with open(index, "wb") as file:
                    file.write(OFFSET.pack(self.size))
                self._indexed = self.size
        except OSError as error:
            # A full disk loses lines, never the task. The next write begins a new file, since this
            # one may end with an incomplete record.
            self.size = self.size_max
            if data and retries and isinstance(error, FileNotFoundError):
                self.flush(stream, data, output_bytes, retries - 1)
                return
        if data:
            self.has_lost_lines, self._lost_at = True, time.monotonic()

    @property
    def is_dropping(self) -> bool:
        """Whether lines were lost recently. Rotation frees some space, so losses come in bursts."""
        return self.has_lost_lines and time.monotonic() - self._lost_at < DROPPING_S

    def finish(self) -> None:
        """Write the last line, which may lack its newline."""
        for stream, rest in self._rest.items():
            if rest:
                self.append(stream, [bytes(rest)], self._partial)
            rest.clear()


def remove_file(path: str) -> None:
    if os.path.exists(path):
        os.unlink(path)


def open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def restore_directory(path: str) -> None:
    """Recreate a log directory and its parents, after a cleaner of temporary files removed them.

    The path is ``ROOT/tasks/ID/logs``. Raises ``PermissionError`` if another user has meanwhile
    taken the name of ``ROOT``, as anybody can in ``/tmp``.
    """
    if os.path.isdir(path):
        return
    task = os.path.dirname(path)
    tasks = os.path.dirname(task)
    for directory in (os.path.dirname(tasks), tasks, task, path):
        try:
            os.mkdir(directory, 0o700 if directory == path else 0o711)
        except FileExistsError:
            if os.lstat(directory).st_uid != os.geteuid():
                raise PermissionError(f"{directory} belongs to another user") from None
