"""A transport for ``RaftNode`` that connects processes on one machine over Unix sockets."""

import struct
from contextlib import suppress

import trio


class UnixTransport:
    def __init__(self, address: str) -> None:
        self.address = address
        self._frames: dict[str, trio.MemorySendChannel[bytes]] = {}

    def send(self, address: str, frame: bytes) -> None:
        if address not in self._frames:
            self._frames[address], waiting = trio.open_memory_channel[bytes](1000)
            self._nursery.start_soon(self._deliver, address, waiting)
        with suppress(trio.WouldBlock):  # a slow peer loses the frame
            self._frames[address].send_nowait(frame)

    def flush(self) -> None:
        pass

    async def _deliver(self, address: str, waiting: trio.MemoryReceiveChannel[bytes]) -> None:
        while True:
            try:
                async with await trio.open_unix_socket(address) as stream:
                    async for frame in waiting:
                        await stream.send_all(struct.pack(">I", len(frame)) + frame)
            except OSError:  # it is down
                await trio.sleep(0.1)
            except trio.BrokenResourceError:
                pass

    async def run(self, receive, *, task_status=trio.TASK_STATUS_IGNORED) -> None:
        async def listen(stream: trio.SocketStream) -> None:
            rest = b""
            async for data in stream:
                rest += data
                while len(rest) >= 4 and len(rest) >= (end := 4 + struct.unpack(">I", rest[:4])[0]):
                    receive([rest[4:end]])
                    rest = rest[end:]

        socket = trio.socket.socket(trio.socket.AF_UNIX)
        await trio.Path(self.address).unlink(missing_ok=True)
        await socket.bind(self.address)
        socket.listen()
        async with trio.open_nursery() as self._nursery:
            task_status.started()  # from now on send() may be called
            await trio.serve_listeners(listen, [trio.SocketListener(socket)])
