"""Streaming log lines to a remote reader that disconnects or fails."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from pyswarm._core.agent import LogLine
from pyswarm._runtime.log_broker import (
    POLL_S,
    LogBroker,
    LogQuery,
    LogsCancel,
    LogsRequest,
    LogsResponse,
    _decode_request,
    _encode_response,
)
from pyswarm.errors import InvalidArgument, SwarmError

READER, READER_ADDR, STREAM = SimpleNamespace(swarm_id="s", is_manager=True, node_id="m"), "a", 7


class Node:
    """A fake node for the log broker, whose only task has logged a line and keeps running."""

    def __init__(self) -> None:
        self.message_handlers: dict[type, Any] = {}
        self.machine = SimpleNamespace(identity=SimpleNamespace(swarm_id="s"), node_id="w")
        self.bridge = SimpleNamespace(executor=self)
        self.error: SwarmError | None = None
        self.observe = lambda *event: None
        self.open_logs = 0
        self.sent: list[Any] = []

    async def logs(self, task_id: str, **options: Any) -> AsyncIterator[LogLine]:
        self.open_logs += 1
        try:
            yield LogLine("stdout", 1.0, b"hello", is_partial=True)
            if self.error is not None:
                raise self.error
            await trio.sleep_forever()
        finally:
            self.open_logs -= 1

    def send(self, addr: str, message: Any, node_id: str = "") -> bool:
        self.sent.append(message)
        return True

    def hear(self, message: Any) -> None:
        self.message_handlers[type(message)](READER, READER_ADDR, message)


@pytest.mark.parametrize("answered", [1, 2])
def test_reader_that_stops_early_ends_only_its_own_stream(answered: int) -> None:
    """The reader stops between two requests, or while the node is waiting for lines."""

    async def main() -> None:
        node = Node()
        async with trio.open_nursery() as nursery:
            LogBroker(node, nursery)  # type: ignore[arg-type]
            for question in range(1, answered + 1):
                node.hear(LogsRequest(STREAM, question, LogQuery("t", follow=True)))
                await trio.sleep(1)
            [given] = node.sent
            assert isinstance(given, LogsResponse)
            assert [line.data for line in given.lines] == [b"hello"]
            assert node.open_logs == 1
            node.hear(LogsCancel(STREAM))
            await trio.sleep(POLL_S)
            assert node.open_logs == 0
            node.hear(LogsRequest(STREAM + 1, 1, LogQuery("t")))
            await trio.sleep(1)
            assert node.sent[-1].stream == STREAM + 1, "the next reader is served"
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize(("rest", "fields"), [((), 3), (("caller",), 3), (("", True), 4)])
async def test_only_a_reader_that_asks_is_told_that_a_line_is_partial(rest, fields: int) -> None:
    """A manager of 1.5 sends at most a caller's name, and refuses a line with four fields."""
    node = Node()
    async with trio.open_nursery() as nursery:
        LogBroker(node, nursery)  # type: ignore[arg-type]
        node.hear(_decode_request((STREAM, 1, "t", 0.0, False, None, True, True, *rest)))
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    (line,) = _encode_response(node.sent[0])[2]
    assert len(line) == fields


async def test_logs_that_cannot_be_read_are_an_error_of_their_reader_alone() -> None:
    """This holds for local tasks and for tasks on other nodes."""
    node, taken = Node(), []
    node.error = InvalidArgument("the log driver cannot read")

    async def put(lines: Any) -> None:
        taken.extend(lines)

    async with trio.open_nursery() as nursery:
        desk = LogBroker(node, nursery)  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match="cannot read"):
            await desk.fetch("w", "", LogQuery("t"), put)
        assert [line.data for line in taken] == [b"hello"]
        for question in (1, 2):
            node.hear(LogsRequest(STREAM, question, LogQuery("t")))
            await wait_all_tasks_blocked()
        assert node.sent[-1].ended
        assert node.sent[-1].error["message"] == "the log driver cannot read"
        node.hear(LogsCancel(STREAM))
