"""The exchange by which replicas that share a secret ask each other for their state.

The replicas may have no certificates yet, so the caller does not verify the TLS certificate. Both
sides prove their knowledge of the secret instead, as in SCRAM with channel binding::

    FormOpen       caller's nonce
    FormChallenge  peer's nonce
    FormQuestion   question, HMAC(key, "question" | binding | question) for each of the secrets
    FormAnswer     answer, HMAC(key, "answer" | binding | answer)

The key is derived from the secret with HKDF-SHA256. The binding consists of both nonces and the
digest of the certificate that the peer presented in this TLS session (``tls-server-end-point``, RFC
5929; Python's ``ssl`` has no exporter). A proof is therefore useless on any other connection, and a
proxy that terminates TLS makes it fail. The peer proves nothing until the caller has.
"""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Awaitable, Callable, Sequence
from hmac import compare_digest
from typing import Any
from weakref import WeakKeyDictionary

import attrs
import trio
from cryptography.hazmat.primitives import hashes, hmac
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding

from pyswarm.ca.certificate import load_bundle
from pyswarm.errors import InvalidArgument, SwarmError, Unavailable, decode_error, encode_error
from pyswarm.ioutil.errorgroups import plain_errors
from pyswarm.node.formation import NoAnswer, PeerState
from pyswarm.runtime.tls.connection import Connection, Refused
from pyswarm.runtime.tls.credentials import blind_context
from pyswarm.runtime.tls.exchange import FormAnswer, FormChallenge, FormOpen, FormQuestion
from pyswarm.runtime.tls.joining import contact

KEY_BYTES = NONCE_BYTES = PROOF_BYTES = 32

SECRET_CHARACTERS_MIN = 32
"""Whoever answers at a peer's address receives a proof, and can test guesses against it offline."""

SECRETS_MAX = 4  # a rotation needs two
NEW_SECRET = "create one with: python -c 'import pyswarm; print(pyswarm.new_secret())'"


def new_secret() -> str:
    """Return a new random secret for ``Cluster.form``. Handle it like a manager's join token."""
    return secrets.token_urlsafe(KEY_BYTES)


def derive_keys(secret: str | Sequence[str]) -> tuple[bytes, ...]:
    """Return the key of each secret. Raises ``InvalidArgument``, which never shows a secret."""
    given = [secret] if isinstance(secret, str) else secret
    if not isinstance(given, Sequence) or not all(isinstance(one, str) for one in given):
        raise InvalidArgument("the secret must be a string or a list of strings", hint=NEW_SECRET)
    if not 1 <= len(given) <= SECRETS_MAX:
        raise InvalidArgument(f"expected 1 to {SECRETS_MAX} secrets, not {len(given)}")
    # A secret that was read from a file may have a byte order mark and a line end.
    cleaned = [one.removeprefix("\ufeff").strip() for one in given]
    if (shortest := min(map(len, cleaned))) < SECRET_CHARACTERS_MIN:
        raise InvalidArgument(
            f"the secret has {shortest} characters, but needs at least {SECRET_CHARACTERS_MIN}",
            hint=NEW_SECRET,
        )
    return tuple(
        HKDF(hashes.SHA256(), KEY_BYTES, None, b"pyswarm formation 1").derive(
            one.encode(errors="surrogatepass")
        )
        for one in cleaned
    )


@attrs.frozen
class Admission:
    """A joined replica's request that the leader give it its role."""

    node_id: str
    managers: int
    """Until all managers accept spare replicas, the node is promoted only if the swarm has fewer
    managers than this."""


def _binding(certificate: bytes, callers_nonce: bytes, peers_nonce: bytes) -> bytes:
    parts = (certificate, callers_nonce, peers_nonce)
    return b"".join(hashlib.sha256(part).digest() for part in parts)


def _prove(key: bytes, purpose: bytes, binding: bytes, body: bytes) -> bytes:
    mac = hmac.HMAC(key, hashes.SHA256())
    mac.update(purpose + binding + body)
    return mac.finalize()


def _load(cls: Any, fields: dict[str, Any]) -> Any:
    """Create ``cls`` from the fields that this version knows."""
    return cls(**{name: fields[name] for name in attrs.fields_dict(cls) if name in fields})


async def ask_peer(
    addr: str, keys: Sequence[bytes], admission: Admission | None = None, *, node_id: str = ""
) -> PeerState | NoAnswer:
    """Return the state of the replica at ``addr``. ``node_id`` is the caller's, if it has one.

    Raises the replica's refusal of an ``admission``.
    """
    nonce = secrets.token_bytes(NONCE_BYTES)
    question = {"admission": admission and attrs.asdict(admission), "node_id": node_id}
    body = json.dumps(question).encode()
    try:
        with plain_errors():
            async with contact(addr, blind_context()) as peer:
                certificate = peer.connection.channel.peer_certificate
                challenge = await peer.ask(FormOpen(nonce), FormChallenge)
                if not challenge.nonce:
                    return NoAnswer("not-forming", is_member=True)
                binding = _binding(certificate, nonce, challenge.nonce)
                proofs = b"".join(_prove(key, b"question", binding, body) for key in keys)
                answer = await peer.ask(FormQuestion(body, proofs), FormAnswer)
    except Unavailable as error:
        return NoAnswer("unreachable", error.details.get("cause", "no answer"))
    expected = (_prove(key, b"answer", binding, answer.body) for key in keys)
    if not any(compare_digest(answer.proof, proof) for proof in expected):
        return NoAnswer("wrong-secret", is_member=challenge.is_member)
    fields = json.loads(answer.body)
    if "error" in fields:
        raise decode_error(fields["error"])
    state: PeerState = _load(PeerState, fields)
    return state


class Responder:
    """Answers :func:`ask_peer` with ``state(node_id)``, after it has carried out an admission."""

    def __init__(
        self,
        keys: Sequence[bytes],
        state: Callable[[str], PeerState],
        admit: Callable[[Admission], Awaitable[bool]] | None = None,
    ) -> None:
        self._keys = keys
        self._state = state
        self._admit = admit
        self._bindings: WeakKeyDictionary[Connection, bytes | None] = WeakKeyDictionary()

    def receive(
        self, connection: Connection, message: FormOpen | FormQuestion, nursery: trio.Nursery
    ) -> None:
        """Handle a message. Raises ``Refused`` unless it is the next one of a single exchange."""
        if isinstance(message, FormOpen) and connection not in self._bindings:
            nonce = secrets.token_bytes(NONCE_BYTES)
            certificate = load_bundle(connection.own_chain)[0].public_bytes(Encoding.DER)
            self._bindings[connection] = _binding(certificate, message.nonce, nonce)
            connection.put(FormChallenge(nonce, bool(self._state("").swarm_id)))
            return
        binding, self._bindings[connection] = self._bindings.get(connection), None
        if binding is None or isinstance(message, FormOpen):
            raise Refused("a formation message is out of order")
        starts = range(0, SECRETS_MAX * PROOF_BYTES, PROOF_BYTES)
        proofs = [message.proofs[start : start + PROOF_BYTES] for start in starts]
        for key in self._keys:
            expected = _prove(key, b"question", binding, message.body)
            if any(compare_digest(expected, proof) for proof in proofs):
                nursery.start_soon(self._answer, connection, message.body, key, binding)
                return
        connection.put(FormAnswer())

    async def _answer(
        self, connection: Connection, question: bytes, key: bytes, binding: bytes
    ) -> None:
        try:
            asked, is_promoted = json.loads(question), False
            if (admission := asked.get("admission")) is not None:
                if self._admit is None:
                    raise Unavailable("this replica is not a manager")
                is_promoted = await self._admit(_load(Admission, admission))
            state = self._state(asked.get("node_id", ""))
            fields = attrs.asdict(attrs.evolve(state, is_promoted=is_promoted))
        except SwarmError as error:
            fields = {"error": encode_error(error)}
        body = json.dumps(fields).encode()
        connection.put(FormAnswer(body, _prove(key, b"answer", binding, body)))
