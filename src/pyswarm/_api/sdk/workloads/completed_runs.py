"""The result of a command, and the limit on its output."""

from __future__ import annotations

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import FailedPrecondition
from pyswarm.model.encoding.serializable import Json, Serializable
from pyswarm.model.rules.causes import has_lost_output
from pyswarm.model.rules.limits import OUTPUT_BYTES_MAX
from pyswarm.model.rules.stored_texts import OUTPUT_LOST


def _encoded(output: str | bytes) -> bytes:
    return output.encode() if isinstance(output, str) else output


@exported_by("pyswarm")
@attrs.frozen
class CompletedRun(Serializable):
    """The result of :meth:`Cluster.run` and :meth:`TaskHandle.run`.

    Reading a stream that is incomplete raises ``FailedPrecondition``. Its end is in ``stdout_tail``
    or ``stderr_tail``. Strings have U+FFFD in place of bytes that are not valid UTF-8.
    """

    exit_code: int
    """As in a shell: 128 + n after signal n, and 127 if the program does not exist."""
    _stdout: bytes = attrs.field(converter=_encoded)
    _stderr: bytes = attrs.field(converter=_encoded)
    node: str
    """The host name of the node that ran the command."""
    node_id: str
    """The id of that node."""
    error: str = ""
    """The swarm's description of a failure, such as why the program could not start."""
    stdout_truncated: bool = False
    """Whether standard output is incomplete, because it was longer than 16 MiB. With your own
    ``max-size`` or ``max-file`` in ``log_options``, it is true if the log may have reached those
    limits. It is also true if a full disk may have lost any part, which ``error`` then says."""
    stderr_truncated: bool = False
    """The same for standard error."""

    @property
    def stdout(self) -> str:
        """Everything that the program wrote to standard output."""
        return self.stdout_bytes.decode(errors="replace")

    @property
    def stderr(self) -> str:
        """Everything that it wrote to standard error."""
        return self.stderr_bytes.decode(errors="replace")

    @property
    def stdout_bytes(self) -> bytes:
        """``stdout`` without decoding."""
        if self.stdout_truncated:
            raise self._incomplete("stdout")
        return self._stdout

    @property
    def stderr_bytes(self) -> bytes:
        """``stderr`` without decoding."""
        if self.stderr_truncated:
            raise self._incomplete("stderr")
        return self._stderr

    @property
    def stdout_tail(self) -> str:
        """As much of the end of ``stdout`` as was kept. Reading it never raises."""
        return self._stdout.decode(errors="replace")

    @property
    def stderr_tail(self) -> str:
        """The same for ``stderr``."""
        return self._stderr.decode(errors="replace")

    def to_dict(self) -> dict[str, Json]:
        """Return plain JSON data. An incomplete stream is None, and only then is its tail set."""
        data = super().to_dict()
        for name, text, is_truncated in (
            ("stdout", self.stdout_tail, self.stdout_truncated),
            ("stderr", self.stderr_tail, self.stderr_truncated),
        ):
            data[name], data[f"{name}_tail"] = (None, text) if is_truncated else (text, None)
        return data

    def _incomplete(self, stream: str) -> FailedPrecondition:
        cause = (
            f"it exceeded {OUTPUT_BYTES_MAX >> 20} MiB, or may have reached a limit in log_options"
        )
        return FailedPrecondition(
            f"the {stream} of the command is incomplete: "
            f"{OUTPUT_LOST if has_lost_output(self.error) else cause}",
            hint=f"read its end from {stream}_tail, or let the command write to a file",
        )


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

    def __bytes__(self) -> bytes:
        return bytes(self._data)
