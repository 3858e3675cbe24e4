"""Swarms in virtual time, each with one kind of plug-in that fails on demand.

A swarm is a row of the table in ``tests/sim/test_failing_plugins.py``. Its ``target`` is the node
whose storage, transport or executor fails, or that needs the answer of a driver or of the CA.
"""

import time
from contextlib import asynccontextmanager, suppress
from typing import ClassVar

import trio
import trio.lowlevel

from pyswarm import SwarmError, TlsNetwork, decode_message, encode_message
from pyswarm._api.sdk.backends.local import startup
from pyswarm._runtime import bootstrap, node_disk
from pyswarm._runtime.plugins import ipam_drivers, secret_drivers
from pyswarm._runtime.tls import external
from pyswarm.ca import RootCA
from pyswarm.executors import CallableExecutor, Exited
from pyswarm.ipam import AddressPool
from pyswarm.model import IPAMOptions
from pyswarm.storage import keyvalue
from pyswarm.storage.writer import DiskThread
from pyswarm.testing import LocalSwarm
from support.storages import DictStorage

FAULTS = ("raises-once", "raises", "hangs", "slow", "late", "wrong")


class Fault:
    """What a plug-in does between :meth:`begin` and :meth:`end`."""

    def __init__(self, kind):
        self.kind, self.calls, self._is_on, self._ended = kind, 0, False, trio.Event()

    def begin(self):
        self._is_on = True

    def end(self):
        self._is_on = False
        self._ended.set()

    def strike(self):
        """Raise the fault, or return its kind; "" while the plug-in works."""
        if not self._is_on:
            return ""
        self.calls += 1
        self._is_on = self.kind != "raises-once"
        if self.kind.startswith("raises"):
            raise ConnectionError("the server is gone")
        return self.kind

    async def delay(self, timeout_s, slow_s=1):
        """A late call ignores its cancellation, as a thread does."""
        if self._is_on and self.kind == "hangs":
            self.calls += 1
            await self._ended.wait()
        elif self._is_on and self.kind in ("slow", "late"):
            with trio.CancelScope(shield=self.kind == "late"):
                await trio.sleep(timeout_s + 5 if self.kind == "late" else slow_s)

    async def is_wrong(self, timeout_s):
        """Behave as the fault demands, and return whether the answer is to be wrong."""
        kind = self.strike()
        await self.delay(timeout_s)
        return kind == "wrong"


class Row(LocalSwarm):
    plugin = ""  # as health() names it
    errors: ClassVar = {}  # what health() says about each lasting fault
    is_called_by_leader = False
    has_sockets = False

    def __init__(self, fault, monkeypatch, seed):
        self.fault, self.target, self.tasks = fault, "", {}
        self.images = {"app": self._run_task}
        time = {} if self.has_sockets else {"virtual_time": True, "seed": seed}
        options = self.set_up(monkeypatch) | time
        super().__init__(3, 1, images=self.images, heartbeat_period=5, **options)

    async def _run_task(self, task):
        self.tasks[task.id] = task
        try:
            await trio.sleep_forever()
        finally:
            del self.tasks[task.id]

    def running(self, service):
        return [task for task in self.tasks.values() if task.task.service_name == service]

    @property
    def client(self):
        """A manager that neither fails nor crashes."""
        return self["node-3"]

    async def create(self, name, node, **options):
        on_node = [f"node.hostname=={node}"]
        return await self.client.services.create(
            name, image="app", constraints=on_node, stop_grace_period=1, **options
        )

    def set_up(self, monkeypatch):
        """Return the options of the swarm."""
        return {}

    async def prepare(self):
        """Do what must precede the fault."""

    async def use(self):
        """Ask for something that needs the plug-in."""
        await self.create("user", self.target)

    def loses_target(self):
        """Return whether the fault keeps the target from running new tasks."""
        return False

    def needs_restart(self):
        return False

    def expected_report(self, observer):
        """Return a pattern for the problem that the node ``observer`` reports."""
        error = self.errors.get(self.fault.kind)
        return error and f"{self.plugin}.*{error}"

    async def is_served(self):
        return len(self.running("user")) == 1

    async def check_nothing_leaked(self):
        assert len(self.running("user")) == 1


class VirtualDiskThread(DiskThread):
    """Does the thread's work in a task. A storage cannot block there, so its delay comes first."""

    _is_working = False

    def submit(self, writer, item, done=None):
        self._submitted += 1
        self._queue.put((writer, item, done))
        if not self._is_working:
            self._is_working = True
            trio.lowlevel.spawn_system_task(self._work)

    async def aclose(self):
        self.close()

    async def _work(self):
        while self.pending_write is not None:
            for writer, items, callbacks in self._take()[0]:
                await self.delay()
                error = self._attempt(writer, items)
                self._finished += len(items)
                for done in callbacks:
                    done(error)
        self._is_working = False


class FailingStorage(DictStorage):
    def __init__(self, row, name):
        super().__init__()
        self.row, self.name = row, name

    async def delay(self):
        if self.name == self.row.target:
            await self.row.fault.delay(30, slow_s=0.2)

    def write(self, changes):
        if self.name == self.row.target and self.row.fault.strike() == "wrong":
            return self.delay()
        return super().write(changes)


class StorageRow(Row):
    plugin = "storage"
    errors: ClassVar = {
        "raises": "ConnectionError",
        "hangs": "hangs",
        "late": "hangs",
        "wrong": "coroutine",
    }

    def set_up(self, monkeypatch):
        async def open_in_loop(storage, options):
            disk, recovered = node_disk.open_disk(storage)
            disk.directory.disk.delay = storage.delay
            return disk, recovered

        self.storages = {}
        monkeypatch.setattr(startup, "_check_clock", lambda settings: None)
        monkeypatch.setattr(keyvalue, "DiskThread", VirtualDiskThread)
        monkeypatch.setattr(bootstrap, "reopen_disk", open_in_loop)
        return {}

    def _new_state(self, name):
        self.storages[name] = FailingStorage(self, name)

    def _options_of(self, name):
        return super()._options_of(name) | {"storage": self.storages[name]}

    def needs_restart(self):
        return self[self.target].is_manager and self.fault.kind not in ("hangs", "slow", "late")

    def expected_report(self, observer):
        if self.needs_restart():
            return f"{self.target}.*storage.*Error.*until it is restarted"
        return super().expected_report(observer)

    async def check_nothing_leaked(self):
        state = self[self.target]._backend.node.disk.directory.state
        await state.flush()
        stored = keyvalue.KeyValueDirectory(self.storages[self.target]).state
        assert stored.names("task/") == state.names("task/") != []


class FailingEndpoint:
    """``send`` must not block, so a hanging transport holds its messages back instead."""

    def __init__(self, row, endpoint):
        self.row, self.endpoint, self.addr = row, endpoint, endpoint.addr
        self.close = endpoint.close

    def send(self, addr, message, node_id=""):
        _, _, message = decode_message(encode_message(None, self.addr, message))
        kind = self.row.fault.strike() if self.addr == self.row.target else ""
        if not kind:
            return self.endpoint.send(addr, message)
        if kind == "wrong":
            return None
        self.nursery.start_soon(self._send_later, addr, message)
        return True

    async def _send_later(self, addr, message):
        await self.row.fault.delay(30, slow_s=0.1)
        self.endpoint.send(addr, message)

    @asynccontextmanager
    async def serving(self, on_broken):
        async with trio.open_nursery() as self.nursery:
            yield
            self.nursery.cancel_scope.cancel()


class TransportRow(Row):
    plugin = "the transport"
    errors: ClassVar = {"raises": "ConnectionError", "wrong": "returned None"}

    def _options_of(self, name):
        return super()._options_of(name) | {"network": self}

    def attach(self, addr, identity, receive):
        return FailingEndpoint(self, self.network.attach(addr, identity, receive))

    def loses_target(self):
        return self.fault.kind not in ("raises-once", "slow")

    def expected_report(self, observer):
        if self.loses_target() and observer != self.target:
            return self.target  # it cannot tell them why it is silent
        if self.fault.kind in ("hangs", "late"):
            return "no leader|no session|a write has waited"
        return super().expected_report(observer)


class IpamRow(Row):
    plugin = "IPAM driver register"
    errors: ClassVar = {
        "raises": "ConnectionError",
        "hangs": "15 s",
        "late": "15 s",
        "wrong": "expected",
    }
    is_called_by_leader = True

    def set_up(self, monkeypatch):
        self.pool, self.leases = AddressPool(["172.30.0.0/16"]), {}
        return {"ipam": {"register": self}}

    async def allocate(self, request):
        if self.fault.kind == "late":  # the server goes on, even if its client has crashed
            self._background.start_soon(self._lease_late, request.network_id)
        is_wrong = await self.fault.is_wrong(ipam_drivers.CALL_SECONDS_MAX)
        subnet = self._lease(request.network_id)
        return subnet if is_wrong else [subnet]

    async def _lease_late(self, network_id):
        await self.fault.delay(40)
        self._lease(network_id)

    def _lease(self, network_id):
        if network_id not in self.leases:
            self.leases[network_id] = self.pool.allocate()
        return self.leases[network_id]

    async def release(self, network_id):
        if self.fault.kind != "late":
            await self.fault.is_wrong(ipam_drivers.CALL_SECONDS_MAX)
        self.leases.pop(network_id, None)

    async def use(self):
        while not await self.client.networks.list(name="back"):
            with suppress(SwarmError):
                await self.client.networks.create("back", ipam=IPAMOptions("register"))
            await trio.sleep(3)
        await self.create("user", self.target, networks=["back"])

    async def check_nothing_leaked(self):
        await trio.sleep(ipam_drivers.SETTLE_S + ipam_drivers.CALL_SECONDS_MAX)
        assert list(self.leases) == [(await self.client.networks.get("back")).id]
        assert self.client._backend.store.swarm.subnet_releases == ()


class SecretDriverRow(Row):
    plugin = "secret driver vault"
    errors: ClassVar = {
        "raises": "ConnectionError",
        "hangs": "4 s",
        "late": "4 s",
        "wrong": "Type|dict",
    }
    is_called_by_leader = True

    def set_up(self, monkeypatch):
        return {"secret_drivers": {"vault": self.fetch}}

    async def fetch(self, request):
        is_wrong = await self.fault.is_wrong(secret_drivers.DRIVER_SECONDS_MAX)
        return {"data": request.task_id} if is_wrong else request.task_id

    async def use(self):
        await self.client.secrets.create("password", driver="vault")
        await self.create("user", self.target, secrets=["password"])

    async def check_nothing_leaked(self):
        (task,) = self.running("user")
        assert [file.data for file in task.files.values()] == [task.id.encode()]


class ExternalCARow(Row):
    """Certificates need TLS, so this swarm uses loopback sockets, which deliver at once."""

    plugin = "the external CA"
    errors: ClassVar = {
        "raises": "ConnectionError",
        "hangs": "5 s",
        "late": "5 s",
        "wrong": "certificate",
    }
    has_sockets = True

    def set_up(self, monkeypatch):
        monkeypatch.setattr(startup, "_check_clock", lambda settings: None)
        self.old, self.new = RootCA.create(time.time()), RootCA.create(time.time())
        return {"root_cert": self.old.cert_pem}

    def _options_of(self, name):
        network = TlsNetwork(external_ca=self.sign)
        tls = {"network": network, "listen_addr": "127.0.0.1:0", "advertise_addr": None}
        return super()._options_of(name) | tls

    def expected_report(self, observer):
        if self.fault.kind == "raises-once":  # if another manager signs, no success follows here
            return "^$|the external CA.*ConnectionError"
        return super().expected_report(observer)

    async def sign(self, request):
        root = self.new if request.root_cert == self.new.cert_pem else self.old
        is_target = request.identity.node_id == self._node_ids.get(self.target)
        if is_target and await self.fault.is_wrong(external.SIGN_TIMEOUT_S):
            root = RootCA.create(time.time())
        return root.sign(request.csr, request.identity, time.time(), request.expiry_s)

    async def use(self):
        cert = self.new.cert_pem
        rotation = await self.client.rotate_ca(cert=cert, cross_signed=self.old.cross_sign(cert))
        await rotation.wait()
        await super().use()


class FailingExecutor(CallableExecutor):
    """Fails for the tasks of the services ``user`` and ``doomed``."""

    def __init__(self, row):
        super().__init__(row.images)
        self.fault, self.affected = row.fault, row.affected

    async def _is_wrong(self, task_id):
        return task_id in self.affected and await self.fault.is_wrong(30)

    async def prepare(self, task):
        if task.task.service_name in ("user", "doomed"):
            self.affected.add(task.id)
        await super().prepare(task)

    async def start(self, task_id):
        started = await super().start(task_id)
        await self._is_wrong(task_id)
        return started

    async def wait(self, task_id):
        return Exited(None) if await self._is_wrong(task_id) else await super().wait(task_id)

    async def shutdown(self, task_id):
        await self._is_wrong(task_id)
        await super().shutdown(task_id)

    async def terminate(self, task_id):
        await self._is_wrong(task_id)
        await super().terminate(task_id)

    async def remove(self, task_id):
        await self._is_wrong(task_id)
        await super().remove(task_id)
        self.affected.discard(task_id)


class ExecutorRow(Row):
    plugin = "the executor"
    errors: ClassVar = {"raises": "ConnectionError", "hangs": "hangs", "late": "hangs"}

    def set_up(self, monkeypatch):
        self.affected = set()
        return {"executor": lambda name: FailingExecutor(self)}

    async def prepare(self):
        self.doomed = await self.create("doomed", self.target)

    async def use(self):
        await super().use()
        await self.doomed.remove()

    def expected_report(self, observer):
        if self.fault.kind == "wrong":  # the same method works for other services
            return r"user: .*wait\(\) returned Exited\(code=None"
        return super().expected_report(observer)

    async def is_served(self):
        known = {task.id for task in await self.client.tasks.list()}
        return await super().is_served() and not self.running("doomed") and self.affected <= known


ROWS = {
    "storage": StorageRow,
    "transport": TransportRow,
    "ipam": IpamRow,
    "secrets": SecretDriverRow,
    "ca": ExternalCARow,
    "executor": ExecutorRow,
}
