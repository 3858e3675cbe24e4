"""Keeps the failures of a custom transport from stopping its node.

Messages may be lost anyway, so an exception from ``send`` counts as one lost message. If a
background task of ``serving`` raises, the block is entered again.
"""

import inspect
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf

import trio

from pyswarm._io.failures.errorgroups import plain_errors
from pyswarm._io.loops.user_calls import without_message
from pyswarm._io.observe import announce_error, log_event
from pyswarm._runtime.network import OnBroken, TransportEndpoint
from pyswarm._runtime.plugins.plugin_faults import PluginFaults

PLUGIN = "the transport"
SERVE_AGAIN_S = 1.0
LOG_EVERY_S = 10.0  # a leader sends many messages in a second
BLOCKING_S = 0.02  # a slower ``send`` takes a large share of the time between Raft's heartbeats
PEER_FORGET_S = 15.0  # a node that still needs a peer sends to it again within this time


class GuardedEndpoint:
    """A :class:`~.network.TransportEndpoint` that notes the failures of another in ``faults``."""

    def __init__(self, endpoint: TransportEndpoint, faults: PluginFaults, node_name: str) -> None:
        self._endpoint = endpoint
        self._faults = faults
        self._node_name = node_name
        self._logged_at = -inf
        self._failing_peers: dict[str, tuple[float, float]] = {}  # the first and last exception

    @property
    def addr(self) -> str:
        return self._endpoint.addr

    def send(self, addr: str, message: object, node_id: str = "") -> bool:
        began = self._faults.now()
        try:
            result: object = self._endpoint.send(addr, message, node_id)
        except Exception as error:
            self._note_exception("send", error)
            first, _ = self._failing_peers.get(addr, (began, began))
            self._failing_peers[addr] = first, began
            return True
        if inspect.iscoroutine(result):
            result.close()
            self._note("send", "returned a coroutine, but must be a plain function")
        elif result is None:
            self._note("send", "returned None instead of True or False")
        elif self._faults.now() - began >= BLOCKING_S:  # not logged: the host may have stalled
            self._faults.note_failure(PLUGIN, "send() blocks the node's event loop", "send")
        else:
            self._note_sent(addr, began)
        return result is None or bool(result)

    def _note_sent(self, addr: str, now: float) -> None:
        """End the failure of ``send``, unless it goes on for another peer. No further message may
        test that peer, so its failure counts only for as long again as it has lasted."""
        for peer, (_, last) in list(self._failing_peers.items()):
            if peer == addr or now - last >= PEER_FORGET_S:
                del self._failing_peers[peer]
        if not any(now - last < last - first for first, last in self._failing_peers.values()):
            self._faults.clear(PLUGIN, "send")

    @asynccontextmanager
    async def serving(self, on_broken: OnBroken) -> AsyncIterator[None]:
        has_ended = trio.Event()
        with plain_errors():
            async with trio.open_nursery() as nursery:
                await nursery.start(self._serve, on_broken, has_ended)
                yield
                has_ended.set()

    @trio.lowlevel.enable_ki_protection
    async def _serve(
        self, on_broken: OnBroken, has_ended: trio.Event, *, task_status: trio.TaskStatus[None]
    ) -> None:
        has_started = False
        while not has_ended.is_set():
            try:
                async with self._endpoint.serving(on_broken):
                    if not has_started:
                        has_started = True
                        task_status.started()
                    with trio.move_on_after(SERVE_AGAIN_S):  # its tasks may fail again at once
                        await has_ended.wait()
                    self._faults.clear(PLUGIN, "serving")
                    await has_ended.wait()
            except Exception as error:
                if not has_started:
                    raise
                self._note_exception("serving", error)
            with trio.move_on_after(SERVE_AGAIN_S):
                await has_ended.wait()

    def close(self) -> None:
        try:
            self._endpoint.close()
        except Exception as error:
            self._note_exception("close", error)

    def _note_exception(self, method: str, error: Exception) -> None:
        """The exception's message is withheld, because it may quote a message or a broker's URL."""
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        announce_error(self._node_name, error)
        self._note(method, f"raised {type(error).__name__}", exc=without_message(error))

    def _note(self, method: str, problem: str, **fields: object) -> None:
        text, now = f"{method}() {problem}", self._faults.now()
        self._faults.note_failure(PLUGIN, text, method)
        if now - self._logged_at >= LOG_EVERY_S:
            self._logged_at = now
            log_event(self._node_name, "transport.failed", "warning", {"error": text, **fields})
