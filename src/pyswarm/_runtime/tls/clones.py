"""Notices two processes that run with one node's state directory, as after cloning a machine.

A node's new connection normally replaces its old one. If the two come from different hosts, the
leader first probes the old connection. After a restart or a move, nothing answers there. If
something does, the newcomer is a clone: it is refused, and the node that has the session keeps it.
"""

from collections.abc import Callable

import trio

from pyswarm._runtime.tls.connection import RETIRE_S, PeerConnection
from pyswarm.model.session import SessionRefused
from pyswarm.model.settings.faults import CLONE_RETRY_S, CLONED

PROBE_S = 2.0  # a node that has moved without closing its connection is delayed this long
POLL_S = 0.05
FORGET_AFTER_S = 2 * CLONE_RETRY_S


class Clones:
    """The clones that one endpoint has refused."""

    def __init__(self) -> None:
        self.name_in_session: Callable[[str], str] = lambda node_id: ""
        """Returns a node's name if this node is the leader and has a session with it."""
        self._found: dict[str, tuple[str, float]] = {}  # a message and its time, by node id

    def problems(self) -> list[str]:
        """Return a message for each node whose clone still tries to connect."""
        since = trio.current_time() - FORGET_AFTER_S
        self._found = {id: found for id, found in self._found.items() if found[1] > since}
        return [message for message, _ in self._found.values()]

    async def refuse(self, new: PeerConnection, current: PeerConnection) -> bool:
        """Answer and close ``new`` if it comes from a clone, and return whether it did."""
        assert new.identity is not None
        name = self.name_in_session(new.identity.node_id)
        kept, refused = current.hello.addr, new.hello.addr
        if name and kept == refused and not current.dialed:  # the address was copied too
            kept, refused = _peer_host(current), _peer_host(new)
            if kept != refused:  # one process with two addresses closes its old connection
                await trio.sleep(2 * RETIRE_S)
        if not name or kept == refused or not await _answers(current):
            return False
        message = (
            f"the hosts {kept} and {refused} both run with the state directory of node {name}, so "
            f"{refused} gets no tasks"
        )
        self._found[new.identity.node_id] = message, trio.current_time()
        new.put(SessionRefused("", CLONED, message))
        new.retire()
        await new.run(lambda *_: None)
        return True


def _peer_host(connection: PeerConnection) -> str:
    try:
        return str(connection.channel.sock.getpeername()[0]).removeprefix("::ffff:")
    except OSError:  # it has been closed
        return ""


async def _answers(connection: PeerConnection) -> bool:
    """Return whether the peer is alive. The first sign of life may predate its end, so two are
    needed."""
    with trio.move_on_after(PROBE_S):
        for _ in range(2):
            heard_at = connection.last_received_at
            connection.probe()
            while connection.last_received_at == heard_at:
                if connection.channel.failure:
                    return False
                await trio.sleep(POLL_S)
        return True
    return False
