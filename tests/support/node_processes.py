"""Starts and controls nodes that are separate processes (``e2e/node_process.py``)."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import trio

from support.swarms import WAIT_S

NODE = Path(__file__).parents[1] / "e2e" / "node_process.py"


class Process:
    """A node that is another process."""

    def __init__(self, process: trio.Process) -> None:
        self._process = process
        self._buffer = b""
        self.node_id = ""
        self.addr = ""

    async def answer(self) -> dict[str, Any]:
        assert self._process.stdout is not None
        with trio.fail_after(2 * WAIT_S):
            while b"\n" not in self._buffer:
                data = await self._process.stdout.receive_some()
                assert data, "the node's process has ended"
                self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        found: dict[str, Any] = json.loads(line)
        return found

    async def ask(self, command: str) -> dict[str, Any]:
        assert self._process.stdin is not None
        await self._process.stdin.send_all(command.encode() + b"\n")
        answer = await self.answer()
        assert "error" not in answer, answer
        return answer

    def kill(self) -> None:
        os.kill(self._process.pid, signal.SIGKILL)

    async def wait(self) -> None:
        await self._process.wait()


async def started(
    nursery: trio.Nursery, inside: list[str], state_dir: Path, listen: str, *join: str
) -> Process:
    """Start a node process, with ``inside`` as the command prefix."""
    run = partial(
        trio.run_process,
        [*inside, sys.executable, str(NODE), str(state_dir), listen, *join],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        check=False,
        deliver_cancel=_kill,
    )
    node = Process(await nursery.start(run))
    hello = await node.answer()
    node.node_id, node.addr = hello["node_id"], hello["addr"]
    return node


async def _kill(process: trio.Process) -> None:
    process.kill()
