"""A client for the published ports of tasks."""

from __future__ import annotations

from typing import Any

import trio

from support.swarms import until


async def ask(host: str, port: int, said: bytes = b"") -> bytes:
    """Send ``said``, and return everything received until the task closes the connection."""
    stream = await trio.open_tcp_stream(host, port)
    async with stream:
        if said:
            await stream.send_all(said)
            await stream.send_eof()
        return b"".join([part async for part in stream])


async def ask_until(host: str, port: int, answer: Any = None) -> bytes:
    """Retry ``ask`` until there is a response, which must equal ``answer`` if that is given."""
    found = b""

    async def answers() -> bool:
        nonlocal found
        try:
            found = await ask(host, port)
        except OSError, trio.BrokenResourceError:
            return False
        return bool(found) and answer in (None, found)

    await until(answers)
    return found
