"""Starts each container in a network namespace that is connected to its task's networks.

Podman accepts the path of a namespace, so the node creates one. Docker accepts only the namespace
of another container, so each task has a second container, a *holder*, which only sleeps (like the
pause container of Kubernetes). It starts before the task's container and is removed when the task
exits. Its image is one program of a few instructions, which the node uploads to an engine that
lacks it. On Podman, only a task that also uses the engine's networks has a holder.

Docker gives a container the host name of its holder, and requires the holder to exist only when the
container starts, not when it is created. So the container is created first, and the holder gets the
container's short id as its host name.

A namespace outlives a node that is killed, as the container does. Its interfaces do not: the
restarted node recreates them (:meth:`TaskNamespaces.complete`).
"""

from __future__ import annotations

import os
import struct
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from platform import machine
from typing import Any

import attrs
import trio

from pyswarm._core.agent import TaskContext, TaskFailed, TaskFile, TemporaryFailure
from pyswarm._core.agent.executor import Attachment
from pyswarm._io.dataplane.host_ports import in_namespace
from pyswarm._io.dataplane.hosts_files import HOSTS, hosts_file
from pyswarm._io.dataplane.task_names import NAMESPACE_DNS_ADDRESS
from pyswarm._io.docker_client.engine import (
    EngineClient,
    EngineRefusal,
    NoSuchObject,
    fields,
    streamed_error,
)
from pyswarm._io.host.code_archive import Entry, write_archive
from pyswarm._io.host.paths import is_file
from pyswarm.executors.container.mutations import create, delete, shield_request
from pyswarm.executors.container.networks import (
    Endpoints,
    connect,
    remaining_endpoints,
    with_first_endpoint,
)
from pyswarm.executors.container.ownership import HOLDER_LABEL, NODE_LABEL
from pyswarm.executors.process.sandbox_plan import resolver_file
from pyswarm.model.specs import ContainerSpec, DNSConfig

REPOSITORY = "localhost/pyswarm-holder"
PROGRAM = "holder"
HOLDER_NAME = "pyswarm-network-"

START_TIMEOUT_S, POLL_S = 2.0, 0.02
"""How long, and at what interval, to check that a container runs its program: an engine reports it
as started just before that."""

NAME_LENGTH = 12  # as in Docker, the default host name is this many digits of the container's id

FILE_BYTES_MAX = 1024 * 1024  # the limit for hosts and resolv.conf, which a container can edit

SYSTEMD_STUB, SYSTEMD_UPSTREAM = "127.0.0.53", "/run/systemd/resolve/resolv.conf"
DOCKER_FALLBACK_SERVERS = ("8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844")

SLEEP_PROGRAMS: Mapping[str, tuple[int, str]] = {
    # pause: mov eax, 34; syscall; jmp pause
    "x86_64": (62, "b822000000 0f05 ebf7"),
    # ppoll(0, 0, 0, 0): mov x0..x3, 0; mov x8, 73; svc 0; b ppoll
    "aarch64": (183, "000080d2 010080d2 020080d2 030080d2 280980d2 010000d4 faffff17"),
}
"""For each architecture: its ELF machine number, and instructions that sleep forever."""

Create = Callable[[str], Awaitable[str]]
"""Creates a task's container with this ``NetworkMode``, and returns its id."""


class Holders:
    """Creates and starts the holders of one engine."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._upload_lock = trio.Lock()

    async def create(
        self,
        token: str,
        labels: Mapping[str, str],
        settings: Mapping[str, Any],
        endpoints: Endpoints,
    ) -> None:
        """Create the holder ``HOLDER_NAME + token`` on some of the engine's networks. ``settings``
        are more fields of the container, such as its host name and ports."""
        body = {
            **settings,
            "Image": REPOSITORY,
            "Entrypoint": [f"/{PROGRAM}"],
            # The holder ignores other signals, so a restarting engine would have to wait for it.
            "StopSignal": "SIGKILL",
            "Labels": {HOLDER_LABEL: token, **labels},
            "HostConfig": {
                **fields(settings, "HostConfig"),
                "NetworkMode": "none",
                "ReadonlyRootfs": True,
                "CapDrop": ["ALL"],
                "Init": False,  # the engine may be configured to add an init process
                "LogConfig": {"Type": "none"},
            },
        }
        with_first_endpoint(body, endpoints)
        # People search for a task's container by its service's name, so the holder's name omits it.
        name = HOLDER_NAME + token
        try:
            await create(self._client, name, body, HOLDER_LABEL)
        except NoSuchObject:
            await self._upload_image()
            await create(self._client, name, body, HOLDER_LABEL)
        await connect(self._client, name, remaining_endpoints(endpoints))

    async def _upload_image(self) -> None:
        async with self._upload_lock:
            with suppress(NoSuchObject):
                await self._client.ask("GET", f"/images/{REPOSITORY}/json")
                return  # another task was faster
            query = {"fromSrc": "-", "repo": REPOSITORY, "tag": "latest"}
            query["changes"] = f"LABEL {HOLDER_LABEL}=image"  # marks the image's events
            image = write_archive({PROGRAM: Entry(holder_program(machine()))})
            with shield_request():
                async with self._client.open("POST", "/images/create", query, image) as reply:
                    errors = [streamed_error(message) async for message in reply.values()]
            if problem := "".join(errors):
                raise EngineRefusal(f"the image {REPOSITORY} cannot be imported: {problem}", 500)

    async def start(self, holder: str) -> Mapping[str, Any]:
        """Start a holder, and return its description as soon as it runs its program."""
        await self._client.ask("POST", f"/containers/{holder}/start")
        deadline = trio.current_time() + START_TIMEOUT_S
        while True:
            details = fields(await self._client.ask("GET", f"/containers/{holder}/json"))
            state = fields(details, "State")
            if not state.get("Running"):
                message = "the engine stopped the helper container for the task's network namespace"
                raise TemporaryFailure(message)
            if _runs_program(int(state.get("Pid") or 0), PROGRAM):
                return details
            if trio.current_time() > deadline:
                raise TaskFailed(
                    f"the engine at {self._client.address} does not run on this host",
                    hint="with PYSWARM_HOST_NETWORK=1 the node leaves networks to the engine",
                )
            await trio.sleep(POLL_S)


class TaskNamespaces:
    """The network namespaces of one engine's tasks."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._holder_factory = Holders(client)
        self._holders: dict[str, str] = {}  # task → its holder
        self._owner: tuple[int, int] | None = None

    @property
    def missing(self) -> str:
        """Why containers of this engine cannot join networks; "" if they can."""
        # An engine that is restarting has no owner, but its tasks still need their networks.
        owner = self._owner = self._client.address.owner or self._owner
        if owner is None:
            return "overlay networking needs an engine of this host"
        if owner[0] != 0:
            return "overlay networking needs an engine that runs as root"
        if not self._client.is_podman and machine() not in SLEEP_PROGRAMS:
            return f"overlay networking needs Podman on {machine()}"
        return ""

    async def join(
        self, task: TaskContext, labels: Mapping[str, str], endpoints: Endpoints, create: Create
    ) -> tuple[str, str]:
        """Create a task's namespace, connect it to the engine networks in ``endpoints`` too, and
        call ``create`` to create the task's container. Return the address at which this host
        reaches the task, and the engine's ``resolv.conf`` for the holder, if there is one.
        :meth:`leave` removes the namespace."""
        assert task.attach is not None
        if self._client.is_podman and not endpoints:
            attachment: Attachment = await task.attach()
            await create(f"ns:/proc/{os.getpid()}/fd/{attachment.namespace}")
            return attachment.address, ""
        holder = self._holders[task.id] = HOLDER_NAME + task.id
        name = task.container.hostname
        if not self._client.is_podman:
            container_id = await create(f"container:{holder}")
            name = name or container_id[:NAME_LENGTH]
        servers = list(task.container.dns.nameservers) if task.container.dns and endpoints else None
        settings = {"Hostname": name, "HostConfig": {"Dns": servers}}
        with shield_request():
            labels = {NODE_LABEL: task.node_id, **labels}
            await self._holder_factory.create(task.id, labels, settings, endpoints)
            try:
                details = await self._holder_factory.start(holder)
            except EngineRefusal as refusal:
                # The cleanup after an engine outage may have removed this holder, since its task is
                # not running yet.
                if refusal.status not in (404, 409):
                    raise
                message = (
                    "the helper container for the task's network namespace was removed too early"
                )
                raise TemporaryFailure(message) from refusal
        if self._client.is_podman:
            await create(f"container:{holder}")
        address = await self.complete(task, details, details)
        return address, read_network_file(details, "ResolvConfPath")

    async def complete(
        self, task: TaskContext, details: Mapping[str, Any], holder: Mapping[str, Any] | None = None
    ) -> str:
        """Attach the namespace of the running container ``details`` to the task's networks. Return
        the address at which this host reaches the task."""
        assert task.attach is not None
        attach = task.attach
        if task.id in self._holders:
            path = f"/containers/{self._holders[task.id]}/json"
            with suppress(NoSuchObject):  # the namespace outlives a holder that was removed
                holder = holder or fields(await self._client.ask("GET", path))
            text = read_network_file(holder or {}, "ResolvConfPath")
            has_own_servers = task.container.dns is not None and task.container.dns.nameservers
            # The engine's DNS serves its own networks.
            if task.local_networks or (not has_own_servers and has_engine_servers(text)):
                attach = partial(attach, resolv_conf=text)
        with network_namespace(details) as namespace:
            attachment: Attachment = await attach(namespace)
        return attachment.address

    def adopt(self, task_id: str, details: Mapping[str, Any]) -> bool:
        """Return whether a container, as the engine describes it, is in a namespace that a node
        created, and record its holder if it has one."""
        mode = str(fields(details, "HostConfig").get("NetworkMode") or "")
        kind, _, target = mode.partition(":")
        if kind == "container":
            self._holders[task_id] = target
        return kind in ("container", "ns")

    async def leave(self, task_id: str) -> None:
        """Remove the holder of a task that has ended, if it has one."""
        if (holder := self._holders.get(task_id)) is not None:
            await delete(self._client, holder)
            self._holders.pop(task_id, None)


@contextmanager
def network_namespace(details: Mapping[str, Any]) -> Iterator[int]:
    """Open the network namespace of a container that the engine describes as ``details``."""
    try:
        path = f"/proc/{int(fields(details, 'State').get('Pid') or 0)}/ns/net"
        namespace = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise TemporaryFailure("the container has ended meanwhile") from error
    try:
        yield namespace
    finally:
        os.close(namespace)


def read_network_file(details: Mapping[str, Any], key: str) -> str:
    """Read the file at a container's ``HostsPath`` or ``ResolvConfPath``; "" if that fails."""
    try:
        path = Path(details.get(key) or "")
        is_usable = is_file(path) and path.stat().st_size <= FILE_BYTES_MAX
        return path.read_text(errors="surrogateescape") if is_usable else ""
    except OSError:
        return ""


def in_container(task: TaskContext) -> TaskContext:
    """Return a copy of ``task`` for a container in its own network namespace. The copy adds
    ``/etc/hosts`` and ``/etc/resolv.conf``, through which the task resolves its own name and those
    of other tasks."""
    task = in_namespace(task)
    env = {name: value for name, value in task.env.items() if name != HOSTS}  # a path of the host
    etc = [_etc_file("hosts", hosts_file(task)), _resolver_file(task.container)]
    return attrs.evolve(task, env=env, files={**{file.path: file for file in etc}, **task.files})


def named_hosts_file(task: TaskContext, container_id: str) -> list[TaskFile]:
    """Return the hosts file with the default host name, which is known only once the container
    exists; nothing if the service sets the name or the file."""
    if task.container.hostname or task.files["/etc/hosts"] != _etc_file("hosts", hosts_file(task)):
        return []
    container = attrs.evolve(task.container, hostname=container_id[:NAME_LENGTH])
    return [_etc_file("hosts", hosts_file(attrs.evolve(task, container=container)))]


def engine_resolver_file(task: TaskContext, engine_conf: str) -> list[TaskFile]:
    """Return the ``resolv.conf`` with the search domains and options of the engine, where the
    service sets none; nothing if they are unknown or the service provides the file."""
    from pyswarm._io.dataplane.dns import ResolvConf  # this package is slow to import

    if not engine_conf or task.files["/etc/resolv.conf"] != _resolver_file(task.container):
        return []
    dns, conf = task.container.dns or DNSConfig(), ResolvConf.parse(engine_conf)
    dns = attrs.evolve(dns, search=dns.search or conf.search, options=dns.options or conf.options)
    return [_resolver_file(attrs.evolve(task.container, dns=dns))]


def has_engine_servers(engine_conf: str) -> bool:
    """Return whether a container's ``resolv.conf`` has the servers of the engine's ``dns`` setting,
    which no request reveals. Without it, the file has the host's servers except those on loopback,
    or else public ones."""
    from pyswarm._io.dataplane.dns import ResolvConf, ResolvFile  # this package is slow to import

    defaults = [host for host, _ in ResolvFile().read().servers]
    if defaults == [SYSTEMD_STUB]:
        defaults += [host for host, _ in ResolvFile(SYSTEMD_UPSTREAM).read().servers]
    if all(ip_address(host).is_loopback for host in defaults):
        defaults += DOCKER_FALLBACK_SERVERS
    servers = [host for host, _ in ResolvConf.parse(engine_conf).servers]
    return any(host not in defaults and not ip_address(host).is_loopback for host in servers)


def hostname_file(task: TaskContext, container_id: str = "") -> TaskFile | None:
    """Return an ``/etc/hostname`` to replace the file that Docker would mount from the holder; None
    if the service provides the file."""
    file = _etc_file("hostname", f"{task.container.hostname or container_id[:NAME_LENGTH]}\n")
    targets = (*task.files, *(mount.target for mount in task.container.mounts))
    return None if file.path in targets else file


def _resolver_file(container: ContainerSpec) -> TaskFile:
    return _etc_file("resolv.conf", resolver_file(container, NAMESPACE_DNS_ADDRESS))


def _etc_file(name: str, text: str) -> TaskFile:
    return TaskFile("config", name, f"/etc/{name}", text.encode(), "0", "0", 0o644)


def holder_program(name: str) -> bytes:
    """Return an ELF executable for the architecture ``name`` that sleeps forever."""
    number, instructions = SLEEP_PROGRAMS[name]
    code, start, head = bytes.fromhex(instructions), 0x400000, 64 + 56
    size = head + len(code)
    return (
        struct.pack("<4s4B8x", b"\x7fELF", 2, 1, 1, 0)  # 64 bits, little-endian
        + struct.pack("<HHIQQQ", 2, number, 1, start + head, 64, 0)  # an executable; its entry
        + struct.pack("<I6H", 0, 64, 56, 1, 0, 0, 0)
        + struct.pack("<II6Q", 1, 5, 0, start, start, size, size, 0x10000)  # one readable segment
        + code
    )


def _runs_program(pid: int, name: str) -> bool:
    """Return whether ``pid`` is a process on this host that runs the program ``name``."""
    try:
        return os.readlink(f"/proc/{pid}/exe") == f"/{name}"
    except OSError:
        return False
