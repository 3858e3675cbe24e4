"""An orchestrator built from Raft, the scheduler, IPAM, the CA and the secret store.

    python examples/own_orchestrator.py

Three managers replicate their state over mutual TLS, on the loopback ports 7001 to 7003 (or
$PORTS). Workers join with a token, and each task gets a node, an address and a secret. The demo
loses a manager and a worker, and then restarts from disk. To stay short, it runs in one process,
and workers call a manager directly. It needs only pyswarm.
"""

import asyncio
import json
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from pyswarm import AlreadyExists, SwarmError, Unavailable, ca, service_spec, storage
from pyswarm.ipam import Subnet
from pyswarm.model import Role, Task, from_dict, to_dict
from pyswarm.raftnode import RaftNode, TcpTransport, run_raft, tls_contexts
from pyswarm.scheduler import Scheduler, pending_task, ready_node
from pyswarm.secretstore import Sealed, Sealer, SecretStore

PORTS = os.environ.get("PORTS", "7001,7002,7003").split(",")
MEMBERS = {id: f"127.0.0.1:{port}" for id, port in enumerate(PORTS, 1)}
PROGRAM = "import os; print(os.environ['TASK'], 'with a secret of', len(input()), 'bytes')"


@dataclass(frozen=True)
class Keys:
    """What every manager is configured with. Keep it apart from the log."""

    managers: ca.RootCA  # a root of their own keeps workers out of the Raft group
    workers: ca.RootCA
    token: ca.JoinToken
    sealer: Sealer


class State:
    """The replicated state. A command has the name of a method, the time and the arguments."""

    def __init__(self, sealer: Sealer) -> None:
        self.scheduler = Scheduler()
        self.subnet = Subnet("127.9.0.0/24")
        self.secrets = SecretStore(sealer)
        self.tasks: dict[str, Task] = {}
        self.addresses: dict[str, str] = {}
        self.now = 0.0  # the time of the current command

    def apply(self, command: bytes) -> None:
        method, self.now, *arguments = json.loads(command)
        getattr(self, method)(*arguments)
        for decision in self.scheduler.schedule(self.now):
            self.tasks[decision.new.id] = decision.new

    def add_node(self, name: str, cpus: int) -> None:
        self.scheduler.upsert_node(ready_node(name, cpus=cpus))

    def remove_node(self, name: str) -> None:
        for task in [task for task in self.tasks.values() if task.node_id == name]:
            self.scheduler.remove_task(task.id)
            del self.tasks[task.id]
            self.add_task(task.service_name, task.slot)
        self.scheduler.remove_node(name)

    def add_secret(self, service: str, sealed: str) -> None:
        with suppress(AlreadyExists):
            self.secrets.create(service, Sealed.from_bytes(bytes.fromhex(sealed)))
        self.secrets.grant(service, service)

    def add_task(self, service: str, slot: int) -> None:
        spec = service_spec(service, image="host", reserve_cpu=1)
        task = pending_task(spec, slot, id=f"{service}.{slot}", now=self.now)
        if task.id not in self.addresses:  # a replacement keeps the address of its slot
            self.addresses[task.id] = self.subnet.allocate()
        self.scheduler.upsert_task(self.tasks.setdefault(task.id, task))

    def snapshot(self) -> bytes:
        parts = [part.dump().hex() for part in (self.scheduler, self.subnet, self.secrets)]
        tasks = {id: to_dict(task) for id, task in self.tasks.items()}
        return json.dumps([parts, tasks, self.addresses]).encode()

    def restore(self, data: bytes) -> None:
        parts, tasks, self.addresses = json.loads(data)
        scheduler, subnet, secrets = map(bytes.fromhex, parts)
        self.scheduler, self.subnet = Scheduler.load(scheduler), Subnet.load(subnet)
        self.secrets = SecretStore.load(secrets, self.secrets.sealer)
        self.tasks = {id: from_dict(Task, task) for id, task in tasks.items()}


@dataclass(frozen=True)
class Manager:
    keys: Keys
    raft: RaftNode[None]

    async def submit(self, method: str, *arguments: object) -> None:
        command = json.dumps([method, time.time(), *arguments]).encode()
        for _ in range(3):
            with suppress(Unavailable):  # the leader was lost; every command can be repeated
                return await self.raft.propose(command, timeout=20)
        return await self.raft.propose(command, timeout=20)

    async def join(self, token: str, name: str, csr: bytes, cpus: int) -> bytes:
        if not self.keys.token.matches(token):
            raise ca.WrongJoinToken
        signed = self.keys.workers.sign(csr, ca.Identity(name, Role.WORKER, "demo"), time.time())
        await self.submit("add_node", name, cpus)
        return signed

    async def assignments(self, certificate: bytes) -> list[tuple[Task, str, bytes]]:
        """Return a worker's tasks. A server must take the certificate from the TLS connection."""
        node = self.keys.workers.verify(certificate, time.time()).identity.node_id
        await self.raft.read(timeout=60)
        state = self.raft.machine
        return [
            (task, state.addresses[task.id], state.secrets.open(task.service_name, task))
            for task in list(state.tasks.values())  # a copy, since Raft runs in another thread
            if task.node_id == node
        ]


@asynccontextmanager
async def run_manager(id: int, directory: str, keys: Keys) -> AsyncIterator[Manager]:
    key, identity = ca.create_key(), ca.Identity(f"manager{id}", Role.MANAGER, "demo")
    certificate = keys.managers.sign(ca.create_csr(key), identity, time.time())
    server, client = tls_contexts(keys.managers.cert_pem, certificate, key)
    transport = TcpTransport(
        MEMBERS[id], server_tls=server, client_tls=client, server_hostname="swarm-manager"
    )
    async with storage.FileDirectory.open(f"{directory}/{id}") as disk:
        state, log = State(keys.sealer), disk.log(storage.Identity("demo", str(id)))
        raft = RaftNode(state, log, transport, id=id, founders=MEMBERS, refusals=SwarmError)
        async with run_raft(raft):
            yield Manager(keys, raft)


async def join(manager: Manager, token: str, name: str) -> bytes:
    """Join as a worker, which reveals its token only to a manager with the right root."""
    ca.JoinToken.parse(token).check_root(manager.keys.workers.cert_pem)
    return await manager.join(token, name, ca.create_csr(ca.create_key()), cpus=2)


async def run_tasks(manager: Manager, *certificates: bytes) -> None:
    """Let each of these workers fetch its tasks, and run them once."""
    for certificate in certificates:
        for task, address, secret in await manager.assignments(certificate):
            env = {**os.environ, "TASK": f"{task.id} runs on {task.node_id} at {address}"}
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-c", PROGRAM, env=env, stdin=asyncio.subprocess.PIPE
            )
            await process.communicate(secret)


async def demo(directory: str) -> None:
    root = ca.RootCA.create(time.time())
    keys = Keys(ca.RootCA.create(time.time()), root, ca.JoinToken.generate(root), Sealer())
    async with run_manager(1, directory, keys) as first, run_manager(2, directory, keys):
        async with run_manager(3, directory, keys) as third:
            alpha = await join(third, str(keys.token), "alpha")
            beta = await join(third, str(keys.token), "beta")
            await third.submit("add_secret", "web", keys.sealer.seal(b"hunter2").to_bytes().hex())
            for slot in (1, 2):
                await third.submit("add_task", "web", slot)
            await run_tasks(third, alpha, beta)
        print("manager 3 and the worker beta are lost", flush=True)
        await first.submit("remove_node", "beta")
        await run_tasks(first, alpha)
    print("managers 2 and 3 restart from disk", flush=True)
    async with run_manager(2, directory, keys), run_manager(3, directory, keys) as third:
        await run_tasks(third, alpha)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(demo(temporary))
