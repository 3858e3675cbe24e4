"""The frames that come before the control protocol on a swarm's port.

The client selects the protocol with ALPN. Both sides then prove that they know the secret of
``Cluster.form`` (:mod:`pyswarm.ioutil.shared_secret`)::

    client            replica
    [nonce]           [nonce]
    [proofs]          [description, proof], or two empty values if no proof is valid

Until then the replica reads only small frames, and reveals nothing about its swarm.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence

import attrs
import msgpack

from pyswarm.control.frames import BadFrame, Frames
from pyswarm.ioutil.shared_secret import NONCE_BYTES, channel_binding, prove, proven_key

PROOF_FRAME_BYTES_MAX = 1024
DESCRIPTION_BYTES_MAX = 1024 * 1024  # it lists the addresses of all managers

_CLIENT, _SERVER = b"client", b"server"


@attrs.frozen
class Description:
    """What a replica tells a client that has proved the secret."""

    swarm_id: str
    has_leader: bool
    managers: Sequence[str]
    """The addresses of the managers that the replica knows."""


async def authenticate_replica(
    frames: Frames, keys: Sequence[bytes], certificate: bytes
) -> Description | None:
    """Run the client's side. Return None if the peer has another secret.

    ``certificate`` is the peer's TLS certificate. Raises ``BadFrame``.
    """
    nonce = secrets.token_bytes(NONCE_BYTES)
    await frames.write([nonce])
    (peers_nonce,) = await _read(frames, 1)
    binding = channel_binding(certificate, nonce, peers_nonce)
    await frames.write([prove(keys, _CLIENT, binding)])
    body, proof = await _read(frames, 2)
    if proven_key(keys, proof, _SERVER, binding, body) is None:
        return None
    return Description(*msgpack.unpackb(body)[: len(attrs.fields(Description))])


async def authenticate_client(
    frames: Frames, keys: Sequence[bytes], certificate: bytes, describe: Callable[[], Description]
) -> bool:
    """Run the replica's side, and return whether the client knows one of its secrets.

    ``certificate`` is this replica's TLS certificate. Raises ``BadFrame``.
    """
    (clients_nonce,) = await _read(frames, 1)
    nonce = secrets.token_bytes(NONCE_BYTES)
    await frames.write([nonce])
    binding = channel_binding(certificate, clients_nonce, nonce)
    (proofs,) = await _read(frames, 1)
    if (key := proven_key(keys, proofs, _CLIENT, binding)) is None:
        await frames.write([b"", b""])
        return False
    body = msgpack.packb(attrs.astuple(describe()))
    await frames.write([body, prove([key], _SERVER, binding, body)])
    return True


async def _read(frames: Frames, count: int) -> list[bytes]:
    """Read a frame that begins with ``count`` byte strings, and return those."""
    frame = await frames.read()
    if frame is None:
        raise BadFrame("the connection was closed")
    if len(frame) < count or not all(isinstance(part, bytes) for part in frame[:count]):
        raise BadFrame("a frame of the authentication is malformed")
    return frame[:count]
