"""The exchange by which replicas that share a secret ask each other for their state.

The replicas may have no certificates yet, so both sides prove their knowledge of the secret
(:mod:`pyswarm._io.net.shared_secret`)::

    FormOpen       caller's nonce
    FormChallenge  peer's nonce
    FormQuestion   question, with a proof for each of the secrets
    FormAnswer     answer, with a proof
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
from weakref import WeakKeyDictionary

import attrs
import trio

from pyswarm._core.node.formation import NoAnswer, PeerState
from pyswarm._io.failures.errorgroups import contained
from pyswarm._io.net.shared_secret import (
    KEY_BYTES,
    NONCE_BYTES,
    channel_binding,
    prove,
    proven_key,
    unverified_context,
)
from pyswarm._runtime.tls.connection import PeerConnection, PeerRefused
from pyswarm._runtime.tls.exchange import FormAnswer, FormChallenge, FormOpen, FormQuestion
from pyswarm._runtime.tls.joining import connect_to_manager
from pyswarm.errors import SwarmError, Unavailable, decode_error, encode_error
from pyswarm.model.encoding.formats import OLDEST_FORMAT


def new_secret() -> str:
    """Return a new random secret for ``Cluster.form``. Handle it like a manager's join token."""
    return secrets.token_urlsafe(KEY_BYTES)


@attrs.frozen
class PromotionRequest:
    """A joined replica's request that the leader give it its role."""

    node_id: str
    managers: int
    """A node that cannot be a spare is promoted only if the swarm has fewer managers than this."""


def _load(cls: Any, fields: dict[str, Any]) -> Any:
    """Create ``cls`` from the fields that this version knows."""
    return cls(**{name: fields[name] for name in attrs.fields_dict(cls) if name in fields})


def _load_state(fields: dict[str, Any]) -> PeerState:
    state: PeerState = _load(PeerState, {"format": 0, **fields})  # a peer without one is refused
    return state


async def ask_peer(
    addr: str,
    keys: Sequence[bytes],
    admission: PromotionRequest | None = None,
    *,
    node_id: str = "",
    caller: PeerState | None = None,
    recover_epoch: int | None = None,
) -> PeerState | NoAnswer:
    """Return the state of the replica at ``addr``. ``node_id`` is the caller's node id, if it has
    one, and ``caller`` is its state, from which the replica learns of a second swarm.

    ``admission`` also asks the replica to promote the caller, and ``recover_epoch`` to recover the
    swarm of that epoch from its disk. If the replica refuses, its error is raised.
    """
    nonce = secrets.token_bytes(NONCE_BYTES)
    question: dict[str, Any] = {
        "admission": admission and attrs.asdict(admission),
        "node_id": node_id,
    }
    if caller is not None and caller.swarm_id:
        question["caller"] = attrs.asdict(attrs.evolve(caller, token="", manager_token=""))
    if recover_epoch is not None:
        question["recover"] = recover_epoch
    body = json.dumps(question).encode()
    try:
        async with connect_to_manager(addr, unverified_context()) as peer:
            certificate = peer.connection.channel.peer_certificate
            challenge = await peer.ask(FormOpen(nonce), FormChallenge)
            if not challenge.nonce:
                return NoAnswer("not-forming", is_member=True)
            binding = channel_binding(certificate, nonce, challenge.nonce)
            proofs = prove(keys, b"question", binding, body)
            answer = await peer.ask(FormQuestion(body, proofs), FormAnswer)
    except Unavailable as error:
        return NoAnswer("unreachable", error.details.get("cause", "no answer"))
    if proven_key(keys, answer.proof, b"answer", binding, answer.body) is None:
        return NoAnswer("wrong-secret", is_member=challenge.is_member)
    fields = json.loads(answer.body)
    if "error" in fields:
        raise decode_error(fields["error"])
    if (state := _load_state(fields)).format < OLDEST_FORMAT:
        return NoAnswer("older-release", is_member=bool(state.swarm_id))
    return state


@attrs.define(eq=False, repr=False)
class Responder:
    """Answers :func:`ask_peer` with ``state(node_id)``, after passing any promotion request to
    ``admit``, the state of a caller that belongs to a swarm to ``on_caller``, and the epoch of a
    request for a recovery to ``recover``."""

    _keys: Sequence[bytes]
    _state: Callable[[str], PeerState]
    _admit: Callable[[PromotionRequest], Awaitable[bool]] | None = None
    _on_caller: Callable[[PeerState], None] | None = None
    _recover: Callable[[int], None] | None = None
    _bindings: WeakKeyDictionary[PeerConnection, bytes | None] = attrs.Factory(WeakKeyDictionary)

    def receive(
        self, connection: PeerConnection, message: FormOpen | FormQuestion, nursery: trio.Nursery
    ) -> None:
        """Handle a message. Raises ``PeerRefused`` unless it is the next expected message; a
        connection carries only one exchange."""
        if isinstance(message, FormOpen) and connection not in self._bindings:
            nonce = secrets.token_bytes(NONCE_BYTES)
            self._bindings[connection] = channel_binding(
                connection.own_certificate, message.nonce, nonce
            )
            connection.put(FormChallenge(nonce, bool(self._state("").swarm_id)))
            return
        binding, self._bindings[connection] = self._bindings.get(connection), None
        if binding is None or isinstance(message, FormOpen):
            raise PeerRefused("a formation message is out of order")
        key = proven_key(self._keys, message.proofs, b"question", binding, message.body)
        if key is None:
            connection.put(FormAnswer())
        else:
            nursery.start_soon(self._answer, connection, message.body, key, binding)

    @contained
    async def _answer(
        self, connection: PeerConnection, question: bytes, key: bytes, binding: bytes
    ) -> None:
        try:
            request, is_promoted = json.loads(question), False
            if self._on_caller is not None and "caller" in request:
                self._on_caller(_load_state(request["caller"]))
            if self._recover is not None and "recover" in request:
                self._recover(request["recover"])
            if (admission := request.get("admission")) is not None:
                if self._admit is None:
                    raise Unavailable("this replica is not a manager")
                is_promoted = await self._admit(_load(PromotionRequest, admission))
            state = self._state(request.get("node_id", ""))
            fields = attrs.asdict(attrs.evolve(state, is_promoted=is_promoted))
        except SwarmError as error:
            fields = {"error": encode_error(error)}
        body = json.dumps(fields).encode()
        connection.put(FormAnswer(body, prove([key], b"answer", binding, body)))
