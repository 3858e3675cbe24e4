"""Each kind of message, from each identity, to a leader, a follower and a worker: on connections
that were open before the identity changed, on new ones, and after a restart."""

from __future__ import annotations

import socket
import time
import typing
from collections import defaultdict
from contextlib import AsyncExitStack, suppress

import attrs
import pytest
import trio

from pyswarm import Cluster
from pyswarm._core.node.base.join import REMOVED_CODE
from pyswarm._core.node.handlers.control import check_caller
from pyswarm._core.node.members.rights import earliest_start
from pyswarm._io.net.addresses import split
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.shared_secret import unverified_context
from pyswarm._runtime.tls import Credentials, connection, wire
from pyswarm._runtime.tls.exchange import Hello
from pyswarm.ca import RootCA, create_csr, create_key
from pyswarm.errors import PermissionDenied
from pyswarm.model import Identity, NodeDescription, Role, requests
from pyswarm.model.encoding.formats import introduced
from pyswarm.model.requests import Request
from pyswarm.model.session import SessionRefused
from support.peer_messages import ANYONE, EVERYTHING, INSIDE, MEMBERS
from support.swarms import executor, until

pytestmark = pytest.mark.long

MESSAGES = [*EVERYTHING, SessionRefused("", REMOVED_CODE, "you were removed")]


def kinds(messages):
    return {type(message).__name__ for message in messages if not isinstance(message, INSIDE)}


AS_WORKER = {(kind, Role.WORKER) for kind in kinds([*ANYONE, *MEMBERS])}
AS_MANAGER = {(kind, Role.MANAGER) for kind in kinds(EVERYTHING)}
HEARD = {
    "none": {(kind, None) for kind in kinds(ANYONE)},
    "foreign": set(),
    "worker": AS_WORKER,
    "manager": AS_MANAGER,
    "demoted": AS_WORKER,
    "removed": set(),
    "promoted again": AS_MANAGER,
    "expired": set(),
}
"""The kinds of messages that reach a node from each identity, and the role that they come with."""
TUNNELS = {"worker", "manager", "demoted", "promoted again"}

WORKER_REQUESTS = {"LeaveNode", "SetAttachments"}
MANAGER_REQUESTS = {
    "AcquireLock", "AssignSubnets", "CreateConfig", "CreateExtension", "CreateNetwork",
    "CreateObject", "CreateResource", "CreateSecret", "CreateService", "CreateVolume", "JoinNode",
    "MoveTasks", "RecordOutcomes", "RecordStatuses", "RegisterNode", "ReleaseLock", "RemoveConfig",
    "RemoveExtension", "RemoveNetwork", "RemoveNode", "RemoveObject", "RemoveResource",
    "RemoveSecret", "RemoveService", "RemoveTask", "RemoveVolume", "RenewLock", "SetFinalizer",
    "SetNodeStates", "SubnetsReleased", "Together", "UpdateConfig_", "UpdateNode", "UpdateObject",
    "UpdateResource", "UpdateSecret", "UpdateService", "UpdateSwarm", "UpdateVolume",
    "ReleasePartitions", "CreateCredential", "RemoveCredential", "RenewObject", "ScaleService",
    "SetReplicas", "RollBackService", "ResumeUpdate", "CancelRun", "MarkAutoscaled", "RetryJob",
}  # fmt: skip


def test_every_kind_of_message_and_request_has_a_row():
    assert {kind.cls for kind in wire._by_number.values()} == set(map(type, MESSAGES))
    bodies = typing.get_args(typing.get_type_hints(Request)["body"])
    assert {body.__name__ for body in bodies} == WORKER_REQUESTS | MANAGER_REQUESTS


@pytest.mark.parametrize("name", sorted(WORKER_REQUESTS | MANAGER_REQUESTS))
def test_a_worker_makes_only_its_own_requests_about_itself(name):
    cls = getattr(requests, name)
    body = object.__new__(cls)
    if "node_id" in attrs.fields_dict(cls):
        object.__setattr__(body, "node_id", "own")
    for node_id in ("other",) if name in WORKER_REQUESTS else ("own", "other"):
        with pytest.raises(PermissionDenied):
            check_caller(Identity(node_id, Role.WORKER, "swarm"), body)
    role = Role.WORKER if name in WORKER_REQUESTS else Role.MANAGER
    check_caller(Identity("own", role, "swarm"), body)


class Target:
    """Records what reaches a node from the test's identities. Only the messages of present managers
    are kept from the node, since it has to obey them."""

    def __init__(self, cluster, names, addrs):
        self.addrs = addrs
        self.cluster, self.node = cluster, cluster._store_backend.node
        self.heard, self.tunnels = defaultdict(set), set()
        endpoint = self.node.endpoint
        receive = endpoint._receive

        def record(identity, addr, message):
            name = "none" if identity is None else names.get(identity.node_id)
            if name is not None:
                self.heard[name].add((type(message).__name__, identity and identity.role))
            if name not in ("manager", "promoted again"):
                receive(identity, addr, message)

        def on_tunnel(channel, node_id):
            self.tunnels.add(names[node_id])
            channel.close()

        endpoint._receive, endpoint.on_tunnel = record, on_tunnel

    async def connect(self, credentials, *, for_traffic=False):
        """Return a connection, or None. A worker claims the target's own address."""
        address = split(self.cluster.addr)
        context = unverified_context()
        claimed = self.cluster.addr
        if credentials is not None:
            if credentials.identity.is_manager:
                claimed = self.addrs[credentials.identity.node_id]
            context = credentials.client_context(for_traffic=for_traffic)
        tcp = await trio.open_tcp_stream(address.host, address.port)
        line = connection.PeerConnection(Channel(tcp, context), dialed=True)
        try:
            await line.handshake(Hello(claimed), now=0.0)
        except connection.CONNECTION_ERRORS:
            line.close()
            return None
        return line

    async def connect_all(self, identities):
        """Return connections, each with the messages to send on it. Without a certificate, the
        first refusal ends the connection, so each message needs its own."""
        lines = [(await self.connect(one), MESSAGES) for one in identities.values() if one]
        return lines + [(await self.connect(None), [message]) for message in MESSAGES]

    async def check(self, lines):
        self.heard.clear()
        for line, messages in lines:
            if line is not None:
                await send_and_close(line, messages)
        assert {name: self.heard[name] for name in HEARD} == HEARD
        assert self.node.halted is None

    async def check_new_connections(self, identities):
        await self.check(await self.connect_all(identities))
        for credentials in filter(None, identities.values()):
            if line := await self.connect(credentials, for_traffic=True):
                await send_and_close(line, [])
        assert self.tunnels == TUNNELS


async def send_and_close(line, messages):
    """Send the messages, and wait until the peer has handled them: it closes at the garbage."""
    with suppress(*connection.CONNECTION_ERRORS):
        for message in messages:
            line.put(message)
            await line._write_waiting()
        line.put_bytes(wire.Lane.BULK, b"garbage")
        await line._write_waiting()
        while await line.channel.receive():
            pass
    line.close()


def certify(swarm, node_id, role, *, life_s=86_400.0, age_s=0.0, root=None):
    root, key = root or RootCA.load(swarm.root_ca.cert, swarm.root_ca.key), create_key()
    identity, start = Identity(node_id, role, swarm.id), earliest_start(swarm, node_id)
    chain = root.sign(create_csr(key), identity, time.time() - age_s, life_s, not_before=start)
    return Credentials(key, chain, swarm.root_ca.cert)


async def test_each_identity_has_the_rights_of_its_present_role(tmp_path, monkeypatch):
    for timeout in ("SILENT_S", "ANONYMOUS_S", "HANDSHAKE_S"):
        monkeypatch.setattr(connection, timeout, 600.0)

    def options(name):
        return {"state_dir": tmp_path / name, "listen_addr": "127.0.0.2:0", "executor": executor()}

    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(Cluster.init(**options("leader")))
        tokens = {role: await first.join_token(role) for role in Role}
        clusters = [first]
        for name, role in (("follower", Role.MANAGER), ("worker", Role.WORKER)):
            start = Cluster.join(first.addr, tokens[role], **options(name))
            clusters.append(await stack.enter_async_context(start))
        backend, ids, addrs = first._store_backend, {}, {}
        identities = {"none": None}
        for name in list(HEARD)[1:]:
            role = Role.WORKER if name == "worker" else Role.MANAGER
            description = introduced(NodeDescription(hostname=name))
            closed_port = stack.enter_context(socket.socket())
            closed_port.bind(("127.0.0.2", 0))
            addr = f"127.0.0.2:{closed_port.getsockname()[1]}"
            join = requests.JoinNode(tokens[role], addr=addr, description=description)
            ids[name] = (await backend.request(join)).id
            addrs[ids[name]] = addr
            identities[name] = certify(
                backend.node.store.swarm,
                ids[name],
                role,
                life_s=3600.0 if name == "expired" else 86_400.0,
                root=RootCA.create(time.time()) if name == "foreign" else None,
            )
        names = {id: name for name, id in ids.items()}
        targets = [Target(cluster, names, addrs) for cluster in clusters]
        opened = [await target.connect_all(identities) for target in targets]

        for name in ("promoted again", "demoted", "removed"):
            await (await first.nodes.get(ids[name])).demote()
            await until(lambda: backend.node.store.node(ids[name]).manager is None)  # noqa: B023
        await (await first.nodes.get(ids["promoted again"])).promote()
        await (await first.nodes.get(ids["removed"])).remove(force=True)
        monkeypatch.setattr(connection, "wall_time", lambda: time.time() + 7200.0)
        for target, lines in zip(targets, opened, strict=True):
            endpoint = target.node.endpoint
            await until(lambda: endpoint.is_revoked(ids["removed"]))  # noqa: B023
            await until(
                lambda: all(one.identity.node_id != ids["expired"] for one in endpoint._members)  # noqa: B023
            )
            await target.check(lines)

        swarm = backend.node.store.swarm
        identities["promoted again"] = certify(swarm, ids["promoted again"], Role.MANAGER)
        identities["expired"] = certify(
            swarm, ids["expired"], Role.MANAGER, life_s=3600.0, age_s=3660.0
        )
        for target in targets:
            await target.check_new_connections(identities)
        assert not await first.services.list()
        for cluster in clusters:
            assert (await first.nodes.get(cluster.node_id)).state.name != "DOWN"

    for name in ("worker", "follower", "leader"):  # alone, so that nobody reminds them
        async with Cluster.open(tmp_path / name, executor=executor()) as cluster:
            await Target(cluster, names, addrs).check_new_connections(identities)
