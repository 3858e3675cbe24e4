"""Connects to an engine on another host as the docker CLI does: with the user's ``ssh``.

``ssh HOST docker system dial-stdio`` connects its standard input and output with the engine's
socket on that host. Keys, known hosts, jump hosts and shared connections (``ControlMaster``) are
what the user's ssh configuration says; nothing is asked at the terminal.
"""

import shlex
import subprocess
from urllib.parse import SplitResult, unquote

import trio

from pyswarm.errors import InvalidArgument

CONNECT_TIMEOUT_S = 30  # for the connection to the host, as in the docker CLI
MESSAGE_BYTES_MAX = 4096  # how much of ssh's standard error is quoted


def ssh_command(parts: SplitResult) -> list[str]:
    """Return the command for ``ssh://[user@]host[:port][/path/of/the.sock]``.

    Raises ``InvalidArgument`` for an address that the docker CLI refuses too.
    """
    if parts.password is not None:
        raise InvalidArgument(
            "an ssh:// address cannot contain a password",
            hint="use an SSH key, as the docker CLI requires",
        )
    if parts.query or parts.fragment:
        raise InvalidArgument("an ssh:// address ends with the host, or a socket's path there")
    assert parts.hostname is not None
    # ``hostname`` is in lower case, but the patterns in ssh's configuration are case-sensitive.
    host = parts.netloc.rpartition("@")[2].removeprefix("[")[: len(parts.hostname)]
    socket = unquote(parts.path) if parts.path != "/" else ""
    remote_command = [
        "docker",
        *(("--host", f"unix://{socket}") if socket else ()),
        "system",
        "dial-stdio",
    ]
    return [
        *("ssh", "-o", f"ConnectTimeout={CONNECT_TIMEOUT_S}", "-T"),
        *(("-l", unquote(parts.username)) if parts.username else ()),
        *(("-p", str(parts.port)) if parts.port else ()),
        *("--", host, shlex.join(remote_command)),
    ]


async def dial_ssh(parts: SplitResult) -> trio.abc.HalfCloseableStream:
    """Open a connection. Raises ``OSError`` if there is no ssh."""
    process = await trio.lowlevel.open_process(
        ssh_command(parts),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,  # no terminal: ssh cannot prompt, and Ctrl-C does not end it
    )
    return _ProcessStream(process)


class _ProcessStream(trio.abc.HalfCloseableStream):
    """A byte stream over a process's standard input and output."""

    def __init__(self, process: trio.Process) -> None:
        assert process.stdin is not None and process.stdout is not None
        self._process = process
        self._in, self._out = process.stdin, process.stdout
        self._has_answered = False

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        try:
            await self._in.send_all(data)
        except trio.BrokenResourceError:
            await self._raise_ssh_error()
            raise

    async def wait_send_all_might_not_block(self) -> None:
        await self._in.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        data = await self._out.receive_some(max_bytes)
        if not data:
            await self._raise_ssh_error()
        self._has_answered = self._has_answered or bool(data)
        return data

    async def _raise_ssh_error(self) -> None:
        """Raise the message of ssh, or of docker on the other host."""
        if self._has_answered or self._process.stderr is None:
            return
        output = b""
        while part := await self._process.stderr.receive_some(MESSAGE_BYTES_MAX):
            output = (output + part)[-MESSAGE_BYTES_MAX:]
        reason = output.decode(errors="replace").strip() or f"status {await self._process.wait()}"
        raise trio.BrokenResourceError(f"ssh ended: {reason}")

    async def send_eof(self) -> None:
        await self._in.aclose()

    async def aclose(self) -> None:
        with trio.CancelScope(shield=True):  # it ends at once, and must be waited for
            self._process.kill()
            await self._process.wait()
            for pipe in (self._in, self._out, self._process.stderr):
                if pipe is not None:
                    await trio.aclose_forcefully(pipe)
        await trio.lowlevel.checkpoint_if_cancelled()
