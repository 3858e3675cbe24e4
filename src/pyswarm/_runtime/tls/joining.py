"""The client side of a join: a new node checks the swarm's root certificate, and then requests a
certificate for itself.

The node sends no secret before it knows the root: it first asks for the root certificate, and
compares it with the digest in the token. It sends the token only to a *manager* of that swarm,
since a worker that received a manager token could use it to join as a manager.
"""

import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Any, TypeVar

import attrs
import trio

from pyswarm._base.env import system_entropy
from pyswarm._core.node.base.join import node_id_for
from pyswarm._core.node.base.messages import JoinReply, JoinRequest
from pyswarm._core.node.manager import MANAGER_COUNT_KEY
from pyswarm._io.clock import wall_time
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.failures.outcomes import TrackedWrites, write_attempt
from pyswarm._io.net.addresses import split
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.resolver import connect_any, resolve
from pyswarm._io.net.shared_secret import unverified_context
from pyswarm._runtime.tls import wire
from pyswarm._runtime.tls.clocks import check_clock
from pyswarm._runtime.tls.connection import (
    CONNECTION_ERRORS,
    PeerConnection,
    PeerRefused,
    keep_alive,
)
from pyswarm._runtime.tls.credentials import Credentials, joining_context
from pyswarm._runtime.tls.endpoint import describe_failure
from pyswarm._runtime.tls.exchange import Hello, RootRequest, RootResponse
from pyswarm._runtime.tls.external import wait_until_valid, with_csr
from pyswarm._runtime.tls.trial import try_handshake
from pyswarm.ca import FingerprintMismatch, JoinToken, create_csr, create_key
from pyswarm.ca.renewal import BACKDATE_S
from pyswarm.ca.request import csr_for
from pyswarm.errors import (
    ClockRefused,
    ExternalCAFailed,
    InvalidArgument,
    SwarmError,
    Unauthenticated,
    Unavailable,
    WriteOutcome,
)
from pyswarm.model import Identity, Role

T = TypeVar("T")

JOIN_TIMEOUT_S = 20.0  # the timeout for the whole join, the same as Docker's
# How long a join is retried while the swarm has no leader; the same as Docker's limit.
NO_LEADER_S = 10.0
# How long to wait for one manager's response. The manager may have to wait for the election of a
# leader.
RESPONSE_TIMEOUT_S = 8.0
CONNECT_S = 3.0
PAUSE_S = 0.3  # the pause between two rounds through all managers


class ManagerConnection:
    """A connection to one manager, for one request at a time."""

    def __init__(self, connection: PeerConnection, answers: trio.MemoryReceiveChannel[Any]) -> None:
        self.connection = connection
        self._answers = answers

    async def ask(self, question: Any, cls: type[T]) -> T:
        """Send ``question``, and return the first answer of type ``cls``. Raises ``Unavailable`` if
        none arrives."""
        self.connection.put(question)
        with trio.move_on_after(RESPONSE_TIMEOUT_S):
            async for answer in self._answers:
                if isinstance(answer, cls):
                    return answer
        outcome: WriteOutcome = "unknown" if isinstance(question, JoinRequest) else "not_applied"
        raise Unavailable("the manager does not answer", outcome=outcome)


@asynccontextmanager
async def connect_to_manager(
    remote: str, context: ssl.SSLContext
) -> AsyncIterator[ManagerConnection]:
    """Connect to a manager as a node without a certificate. Raises ``Unavailable``."""
    address = split(remote)
    send, receive = trio.open_memory_channel[Any](8)

    def on_message(_: PeerConnection, data: bytes) -> None:
        message = wire.decode(data, wire.ANONYMOUS_BYTES_MAX)[1]
        try:
            send.send_nowait(message)
        except trio.WouldBlock:
            raise PeerRefused("it sends too much before it has a certificate") from None

    try:
        hosts = await resolve(address.host)
        with trio.fail_after(CONNECT_S):
            tcp = await connect_any(hosts, address.port)
            connection = PeerConnection(Channel(tcp, context), dialed=True)
            try:
                await connection.handshake(Hello(), now=wall_time())
            except BaseException:
                connection.close()
                raise
    except (*CONNECTION_ERRORS, trio.TooSlowError, PeerRefused, InvalidArgument) as problem:
        cause = (
            "timed out"
            if isinstance(problem, trio.TooSlowError)
            else describe_failure(remote, problem).reason
        )
        reason = str(problem) or f"{cause}; check that no firewall drops packets to that TCP port"
        raise Unavailable(
            f"no manager answers at {remote}: {reason}", details={"cause": cause}
        ) from None

    async def run() -> None:
        async with send, run_alongside(partial(keep_alive, lambda: [connection])):
            await connection.run(on_message)

    async with run_alongside(run):
        with closing(connection):
            yield ManagerConnection(connection, receive)


async def fetch_root(remote: str, token: JoinToken) -> tuple[bytes, str]:
    """Return the root certificate whose digest is in the token, and this host's address on the
    connection to ``remote``.

    The manager is also asked for its time, so that the clocks can be compared. Raises
    ``FingerprintMismatch``, ``ClockRefused`` and ``Unavailable``.
    """
    async with connect_to_manager(remote, unverified_context()) as manager:
        response = await manager.ask(RootRequest(with_time=True), RootResponse)
        token.check_root(response.root)
        channel = manager.connection.channel
        leaf = channel.peer_certificate
        check_clock(remote, leaf, response.root, theirs=response.at, ours=wall_time())
        try:
            return response.root, channel.sock.getsockname()[0]
        except OSError as problem:  # on macOS, a connection has no address after a reset
            raise Unavailable(f"the connection to {remote} was lost: {problem}") from None


async def pinned_root(remotes: Sequence[str], token: JoinToken) -> tuple[bytes, str]:
    """Call :func:`fetch_root` for the first of ``remotes`` that answers."""
    last_error: SwarmError = Unavailable(f"no manager answers at {', '.join(remotes)}")
    with trio.move_on_after(JOIN_TIMEOUT_S):
        while True:
            for remote in remotes:
                try:
                    return await fetch_root(remote, token)
                except (FingerprintMismatch, ClockRefused, Unavailable) as problem:
                    last_error = problem
            if not isinstance(last_error, Unavailable):
                raise last_error  # a retry cannot correct a wrong root or clock
            await trio.sleep(PAUSE_S)
    raise last_error


async def join(
    remotes: Sequence[str], root_pem: bytes, request: JoinRequest, key_pem: bytes
) -> tuple[JoinReply, Credentials]:
    """Join the swarm. Raises the manager's refusal, or ``Unavailable`` if none answered."""
    last_error: SwarmError = Unavailable(f"no manager answers at {', '.join(remotes)}")
    context, started_at = joining_context(root_pem), trio.current_time()
    with TrackedWrites():
        with trio.move_on_after(JOIN_TIMEOUT_S):
            while (
                MANAGER_COUNT_KEY not in last_error.details
                or trio.current_time() < started_at + NO_LEADER_S
            ):
                for remote in remotes:
                    try:
                        return await _join_through(remote, context, request, key_pem)
                    except Unavailable as problem:
                        # A manager that is down must not hide why the others refuse.
                        is_unreachable = "cause" in problem.details
                        if not (is_unreachable and isinstance(last_error, ExternalCAFailed)):
                            last_error = problem
                await trio.sleep(PAUSE_S)
        raise last_error


async def _join_through(
    remote: str, context: ssl.SSLContext, request: JoinRequest, key_pem: bytes
) -> tuple[JoinReply, Credentials]:
    async with connect_to_manager(remote, context) as manager:
        peer = manager.connection.identity
        if peer is None or not peer.is_manager:
            raise Unavailable(f"the node at {remote} is not a manager")

        async def ask(csr: bytes) -> JoinReply:
            with write_attempt():
                reply = await manager.ask(attrs.evolve(request, csr=csr), JoinReply)
                if reply.error is not None:
                    raise reply.error
                return reply

        # A token does not reveal its role, so the manager corrects this if necessary.
        expected = Identity(node_id_for(request.request_id), Role.WORKER, peer.swarm_id)
        response = await with_csr(key_pem, expected, ask)
        await wait_until_valid(response.chain, wall_time())
        credentials = Credentials(
            key_pem, response.chain, response.root, response.coming, response.as_of
        )
        # The node has been added by now. A clock that `check_clock` has accepted must not fail the
        # join just because the CA does not backdate.
        check_issued(credentials, response.node_id, peer.swarm_id, early_s=BACKDATE_S)
        if response.swarm_id != peer.swarm_id or credentials.identity.role is not response.role:
            raise Unauthenticated("the certificate is not the one that the manager reported")
        try_handshake(credentials)
        return response, credentials


def check_issued(
    credentials: Credentials, node_id: str, swarm_id: str, *, early_s: float = 0.0
) -> None:
    """Raise ``Unauthenticated`` unless the certificate belongs to that node and matches the key in
    ``credentials``. It must be valid now, or become valid within ``early_s`` seconds."""
    now = wall_time()
    credentials.check(min(max(now, credentials.certificate.not_before), now + early_s))
    try:
        credentials.client_context()
    except ssl.SSLError:
        raise Unauthenticated("the certificate does not match the requested key") from None
    identity = credentials.identity
    if identity.node_id != node_id or identity.swarm_id != swarm_id:
        raise Unauthenticated("the certificate belongs to another node")


def new_key_and_csr(identity: Identity | None = None) -> tuple[bytes, bytes]:
    """Return a new key, and the request for its certificate."""
    key = create_key(system_entropy)
    return key, create_csr(key) if identity is None else csr_for(key, identity)
