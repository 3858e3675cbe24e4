"""The result of a command, and the limit on its output."""

from __future__ import annotations

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.model.limits import OUTPUT_BYTES_MAX
from pyswarm.model.serializable import Serializable


@exported_by("pyswarm")
@attrs.frozen
class CompletedRun(Serializable):
    """The result of :meth:`Cluster.run` and :meth:`TaskHandle.run`.

    The output is decoded as UTF-8, and every line ends with a newline, including the last.
    """

    exit_code: int
    """As in a shell: 128 + n after signal n, and 127 if the program does not exist."""
    stdout: str
    """What the program wrote to standard output."""
    stderr: str
    """What it wrote to standard error."""
    node: str
    """The host name of the node that ran the command."""
    node_id: str
    """The id of that node."""
    error: str = ""
    """The swarm's description of a failure, such as why the program could not start."""
    stdout_truncated: bool = False
    """Whether the beginning of ``stdout`` is missing, because it was longer than 16 MiB. With your
    own ``max-size`` or ``max-file`` in ``log_options``, it is true if the log may have reached
    those limits. It is also true if a full disk may have lost any part, which ``error`` then says.
    """
    stderr_truncated: bool = False
    """The same for ``stderr``."""


class OutputTail:
    """The end of an output stream, which begins with a whole line if there is one."""

    def __init__(self) -> None:
        self._data = bytearray()
        self.is_truncated: bool = False

    def write(self, data: bytes) -> None:
        self._data += data
        if (excess := len(self._data) - OUTPUT_BYTES_MAX) > 0:
            line_start = self._data.find(b"\n", excess - 1, -1) + 1
            del self._data[: line_start or excess]
            self.is_truncated = True

    def text(self) -> str:
        text = self._data.decode(errors="replace")
        return text if not text or text.endswith("\n") else f"{text}\n"
