"""Groups of ``RaftNode`` members in one process, and TLS contexts for their transport."""

from __future__ import annotations

import json
import ssl
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from pyswarm._base.env import Rng
from pyswarm.errors import InvalidArgument
from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.transport import MemoryTransport
from pyswarm.storage import MemoryStorage

TICK = 0.01  # seconds: elections within a quarter of a second


class Log:
    """A state machine that records all commands, and rejects those that begin with '!'."""

    def __init__(self) -> None:
        self.commands: list[str] = []

    def apply(self, command: bytes) -> int:
        if command.startswith(b"!"):
            raise InvalidArgument("refused")
        self.commands.append(command.decode())
        return len(self.commands)

    def snapshot(self) -> bytes:
        return json.dumps(self.commands).encode()

    def restore(self, data: bytes) -> None:
        self.commands = json.loads(data)


class Group:
    """Three members over memory, whose storage outlives them."""

    def __init__(self, machine=Log, **options) -> None:
        self.machine = machine
        self.hub: dict = {}
        self.founders = {1: "a", 2: "b", 3: "c"}
        self.disks: dict[int, MemoryStorage] = {}
        self.nodes: dict[int, RaftNode] = {}
        self.scopes: dict[int, trio.CancelScope] = {}
        self.options = {"tick_seconds": TICK, **options}
        self.nursery: trio.Nursery | None = None

    async def start(self, id: int, founders=None, address: str | None = None) -> RaftNode:
        disk = self.disks.setdefault(id, MemoryStorage())
        transport = MemoryTransport(self.hub, address or self.founders[id])
        rng = Rng(f"{id} {len(self.nodes)}")
        machine = self.machine()
        node = RaftNode(machine, disk, transport, id=id, founders=founders, rng=rng, **self.options)

        async def life(*, task_status) -> None:
            with trio.CancelScope() as self.scopes[id]:
                async with run_raft(node):
                    task_status.started()
                    await trio.sleep_forever()

        assert self.nursery is not None
        await self.nursery.start(life)
        self.nodes[id] = node
        return node

    async def crash(self, id: int) -> None:
        self.scopes[id].cancel()
        address = self.nodes.pop(id).transport.address
        await until(lambda: address not in self.hub)

    async def leader(self) -> RaftNode:
        while True:
            for node in self.nodes.values():
                if node.is_leader:
                    return node
            await trio.sleep(TICK)


@asynccontextmanager
async def group(**options):
    made = Group(**options)
    async with trio.open_nursery() as nursery:
        made.nursery = nursery
        for id in made.founders:
            await made.start(id, made.founders)
        yield made
        nursery.cancel_scope.cancel()


async def until(condition) -> None:
    while not condition():  # noqa: ASYNC110 (what changes it belongs to others)
        await trio.sleep(TICK)


def tls_contexts(tmp_path: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    key, cert = make_certificate()
    (tmp_path / "cert.pem").write_bytes(cert)
    (tmp_path / "key.pem").write_bytes(key)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
        context.load_verify_locations(tmp_path / "cert.pem")
    server.verify_mode = ssl.CERT_REQUIRED
    return server, client


def make_certificate() -> tuple[bytes, bytes]:
    """A self-signed certificate that both sides trust."""
    from datetime import UTC, datetime, timedelta

    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "swarm-manager")])
    now = datetime.now(UTC)
    names = x509.SubjectAlternativeName([x509.DNSName("swarm-manager")])
    cert = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(hours=1))
        .add_extension(names, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return private, cert.public_bytes(pem)
