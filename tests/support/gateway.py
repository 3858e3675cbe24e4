"""A TCP proxy on loopback that can fail like a NAT gateway."""

from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf

import trio

from pyswarm._io.net.addresses import split


class Gateway:
    def __init__(self, target):
        self.addr, self.target = "", split(target)
        self.connections = 0
        self.open_connections = 0
        self._forgotten = {"in": 0, "out": 0}
        self.idle_s = inf  # a connection that has had no data for this long is forgotten
        self._held = {}
        self._allowance = {}

    def forget(self, *directions):
        """Drop the data of the open connections from now on, by default "in" and "out"."""
        self._forgotten |= dict.fromkeys(directions or self._forgotten, self.connections)

    def hold(self, number):
        """Delay the data of a connection, counted from 1, until the returned event is set."""
        self._held[number] = trio.Event()
        return self._held[number]

    def slow_down(self, direction):
        """Pass 100 bytes in this direction for each ``release()`` of the returned semaphore."""
        self._allowance[direction] = trio.Semaphore(0)
        return self._allowance[direction]

    async def serve(self, outer):
        async def copy(source, sink, direction):
            nonlocal used_at
            with suppress(trio.BrokenResourceError):
                async for data in source:
                    if is_expired():
                        continue
                    used_at = trio.current_time()
                    if number in self._held:
                        await self._held[number].wait()
                    if direction in self._allowance:
                        for start in range(0, len(data), 100):
                            await self._allowance[direction].acquire()
                            await sink.send_all(data[start : start + 100])
                    elif number > self._forgotten[direction]:
                        await sink.send_all(data)
            if number > self._forgotten[direction] and not is_expired():
                nursery.cancel_scope.cancel()

        def is_expired():
            return trio.current_time() - used_at > self.idle_s

        used_at = trio.current_time()
        try:
            inner = await trio.open_tcp_stream(self.target.host, self.target.port)
        except OSError:
            return
        number = self.connections = self.connections + 1
        self.open_connections += 1
        async with inner, trio.open_nursery() as nursery:
            nursery.start_soon(copy, outer, inner, "in")
            nursery.start_soon(copy, inner, outer, "out")
        self.open_connections -= 1


@asynccontextmanager
async def gateway_to(target):
    gateway = Gateway(target)
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(
            partial(trio.serve_tcp, gateway.serve, 0, host="127.0.0.1")
        )
        gateway.addr = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        yield gateway
        nursery.cancel_scope.cancel()
