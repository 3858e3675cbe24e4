"""Byte streams between a task's node and a manager, carried by the nodes' own messages.

A task may be unable to reach any manager, as on an ``internal`` network, and the nodes of a swarm
in one process have no sockets at all. Its node can always reach them, over whichever transport the
swarm uses, and that transport also tells the manager which node speaks for the task.

Messages may be lost, repeated or reordered. So each side sends one chunk at a time, and repeats it
until the other side has read it. That also keeps a slow reader from filling anyone's memory.

A large chunk may only be slow, so it is repeated without its data. If that empty copy arrives
alone, the other side asks for the data with the negative sequence number.
"""

from __future__ import annotations

from contextlib import suppress

import attrs
import trio

from pyswarm._base.backoff import backoffs
from pyswarm._runtime.log_broker import Broker
from pyswarm._runtime.node import RunningNode
from pyswarm._runtime.tls import wire
from pyswarm.model.session import ManagerAddress
from pyswarm.model.value import value

CHUNK_BYTES = 64 * 1024
SMALL_BYTES = 1024  # chunks up to this size, such as renewals and heartbeats, overtake bulk data
REPEAT_FIRST_S, REPEAT_MAX_S = 0.25, 2.0  # the pauses before a chunk is sent again
STALL_S = 30.0  # a stream breaks if the other side does not read a chunk within this time
ARRIVALS_MAX = 4096  # the most new streams that wait to be accepted; further ones are closed


@value
class FromTask:
    """A chunk with its ``sequence`` number, or only the number of the last chunk that was ``read``.
    The first chunk of a stream is the id of the task."""

    stream: int
    sequence: int = 0
    data: bytes = attrs.field(default=b"", repr=False)
    read: int = 0
    is_closed: bool = False


@value
class ToTask:
    """The same in the other direction. It has its own class, because only managers may send it."""

    stream: int
    sequence: int = 0
    data: bytes = attrs.field(default=b"", repr=False)
    read: int = 0
    is_closed: bool = False


_Key = tuple[type[FromTask] | type[ToTask], str, int]
"""The class of the messages that this end sends, the other node's id, and the stream's number."""


class RelayStream:
    """One end of a stream. One task may send while another receives."""

    def __init__(self, relay: Relay, key: _Key, addr: str) -> None:
        self.node_id: str = key[1]
        """The id of the node at the other end."""
        self._relay, self._key, self._addr = relay, key, addr
        self._sent = self._confirmed = self._read = 0
        self._chunk = b""  # the chunk after the last one that was read, once it has arrived
        self._is_missing = False  # whether the data of the current chunk has to be sent
        self._is_closed = False
        self._changed = trio.lowlevel.ParkingLot()

    async def send_all(self, data: bytes, /) -> None:
        """Send data. Raises ``trio.BrokenResourceError``."""
        for start in range(0, len(data), CHUNK_BYTES):
            self._sent += 1
            chunk, self._is_missing = data[start : start + CHUNK_BYTES], True
            deadline = trio.current_time() + STALL_S
            pauses = backoffs(REPEAT_FIRST_S, REPEAT_MAX_S)
            while self._confirmed < self._sent:
                if self._is_closed or trio.current_time() > deadline:
                    raise trio.BrokenResourceError("the connection through the task's node ended")
                has_data = self._is_missing or len(chunk) <= SMALL_BYTES
                self._is_missing = False
                self._send(self._sent, chunk if has_data else b"")
                with trio.move_on_after(next(pauses)):
                    while self._confirmed < self._sent and not self._is_closed:
                        await self._changed.park()

    async def receive_some(self, max_bytes: int = CHUNK_BYTES, /) -> bytes:
        """Return the next bytes, or none at the end."""
        await trio.lowlevel.checkpoint_if_cancelled()
        while not self._chunk and not self._is_closed:
            await self._changed.park()
        data, self._chunk = self._chunk[:max_bytes], self._chunk[max_bytes:]
        if data and not self._chunk:
            self._read += 1
            self._send()
        return data

    def close(self) -> None:
        """End the stream in both directions."""
        self._send(is_closed=True)
        self._end()

    async def aclose(self) -> None:
        """The same as :meth:`close`."""
        self.close()

    def _send(self, sequence: int = 0, data: bytes = b"", *, is_closed: bool = False) -> None:
        if not self._is_closed:
            cls, node_id, number = self._key
            message = cls(number, sequence, data, self._read, is_closed)
            self._relay._send(node_id, self._addr, message)

    def _on_message(self, message: FromTask | ToTask) -> None:
        self._confirmed = max(self._confirmed, message.read)
        if message.sequence == self._read + 1 and not self._chunk:
            self._chunk = message.data[:CHUNK_BYTES]
            if not message.data and self._read:  # the first chunk is always small
                self._send(-message.sequence)
        elif message.sequence == -self._sent:
            self._is_missing = True
        elif 0 < message.sequence <= self._read:
            self._send()  # the confirmation was lost
        if message.is_closed:
            self._end()
        self._changed.unpark_all()

    def _end(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            del self._relay._streams[self._key]
            self._changed.unpark_all()


class Relay(Broker):
    """Opens streams for this node's tasks and, on a manager, accepts those of all nodes."""

    def __init__(self, node: RunningNode, nursery: trio.Nursery) -> None:
        super().__init__(node, nursery, FromTask, ToTask)
        self._streams: dict[_Key, RelayStream] = {}
        self._arrivals, self._accepted = trio.open_memory_channel[RelayStream](ARRIVALS_MAX)

    async def open(self, manager: ManagerAddress, task_id: str) -> RelayStream:
        """Open a stream to a manager. Raises ``trio.BrokenResourceError``."""
        key = (FromTask, manager.node_id, next(self._numbers))
        stream = self._streams[key] = RelayStream(self, key, manager.addr)
        try:
            await stream.send_all(task_id.encode())
        except BaseException:
            stream.close()
            raise
        return stream

    async def accept(self) -> RelayStream:
        """Return the next stream that a node has opened. Its first bytes are the task's id."""
        return await self._accepted.receive()

    def close(self) -> None:
        """End all streams."""
        for stream in list(self._streams.values()):
            stream.close()

    def _send(self, node_id: str, addr: str, message: FromTask | ToTask) -> None:
        if node_id == self._node.machine.node_id:
            self._take(node_id, addr, message)
        elif self._node.halted is None:
            self._node.send(addr, message, node_id)

    def _take(self, sender: str, addr: str, message: FromTask | ToTask) -> None:
        reply = ToTask if isinstance(message, FromTask) else FromTask
        key: _Key = (reply, sender, message.stream)
        is_manager = self._node.machine.manager is not None
        if reply is ToTask and is_manager and message.sequence == 1 and key not in self._streams:
            with suppress(trio.WouldBlock):
                self._arrivals.send_nowait(stream := RelayStream(self, key, addr))
                self._streams[key] = stream
        if key in self._streams:
            self._streams[key]._on_message(message)
        elif message.sequence and (is_manager or reply is FromTask):
            self._send(sender, addr, reply(message.stream, is_closed=True))


def _lane(message: FromTask | ToTask) -> wire.Lane:
    is_empty_copy = message.sequence > 0 and not message.data  # it must stay behind its chunk
    return wire.Lane.BULK if is_empty_copy or len(message.data) > SMALL_BYTES else wire.Lane.LOG


wire.register(45, FromTask, wire.Sender.MEMBER, lane=_lane)
wire.register(46, ToTask, wire.Sender.MANAGER, lane=_lane)
