"""Starts containers in network namespaces that have the networks of their tasks.

Podman accepts the path of a namespace, so the node creates one. Docker accepts only the namespace
of another container, so each task has a second container, a *holder*, which starts before the
task's own, ends with it, and sleeps. Its image is one program of a few instructions, which the node
uploads to an engine that lacks it.

A namespace outlives a node that is killed, as the container does. Its interfaces do not: the
restarted node recreates them (:meth:`TaskNamespaces.complete`).
"""

from __future__ import annotations

import io
import os
import struct
import tarfile
from collections.abc import Mapping
from platform import machine
from typing import Any

import attrs
import trio

from pyswarm.agent import TaskContext, TaskFailed, TaskFile, TemporaryFailure
from pyswarm.agent.executor import Attachment
from pyswarm.dataplane.host_ports import in_namespace
from pyswarm.dataplane.hosts_files import HOSTS, INSIDE
from pyswarm.docker.client.engine import EngineClient, EngineRefusal, NoSuchObject, fields
from pyswarm.executors.container.mutations import create, delete, shield_request
from pyswarm.executors.container.ownership import HOLDER_LABEL, NODE_LABEL
from pyswarm.executors.process.sandbox_plan import hosts_file, resolver_file

REPOSITORY = "localhost/pyswarm-holder"
PROGRAM = "holder"
HOLDER_NAME = "pyswarm-network-"

BEGIN_S, LOOK_S = 2.0, 0.02
"""How long, and at what interval, to check that a container runs its program: an engine reports it
as started just before that."""

NAME_LENGTH = 12  # the length of a task's default host name, as in Docker

SLEEPERS: Mapping[str, tuple[int, str]] = {
    # pause: mov eax, 34; syscall; jmp pause
    "x86_64": (62, "b822000000 0f05 ebf7"),
    # ppoll(0, 0, 0, 0): mov x0..x3, 0; mov x8, 73; svc 0; b ppoll
    "aarch64": (183, "000080d2 010080d2 020080d2 030080d2 280980d2 010000d4 faffff17"),
}
"""For each architecture: its ELF machine number, and instructions that sleep forever."""


class TaskNamespaces:
    """The network namespaces of one engine's containers."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._holders: dict[str, str] = {}  # task → its holder
        self._making = trio.Lock()

    @property
    def missing(self) -> str:
        """Why containers of this engine cannot join networks; "" if they can."""
        owner = self._client.address.owner
        if owner is None:
            return "overlay networking needs an engine of this host"
        if owner[0] != 0:
            return "overlay networking needs an engine that runs as root"
        if not self._client.is_podman and machine() not in SLEEPERS:
            return f"overlay networking needs Podman on {machine()}"
        return ""

    async def join(self, task: TaskContext, labels: Mapping[str, str]) -> tuple[str, str]:
        """Make the namespace of a task. Return the ``NetworkMode`` of its container, and the
        address at which this host reaches it. :meth:`leave` removes the namespace."""
        assert task.attach is not None
        if self._client.is_podman:
            attachment: Attachment = await task.attach()
            return f"ns:/proc/{os.getpid()}/fd/{attachment.namespace}", attachment.address
        with shield_request():
            holder = await self._hold(task, labels)
            try:
                await self._client.ask("POST", f"/containers/{holder}/start")
                pid = await self._process(holder)
            except EngineRefusal as refusal:
                # When an engine is back, the holders of tasks that do not run yet are cleaned up.
                if refusal.status not in (404, 409):
                    raise
                what = "the container of the task's networks was removed while it started"
                raise TemporaryFailure(what) from refusal
        return f"container:{holder}", await self.complete(task, pid)

    async def _process(self, holder: str) -> int:
        """Return the process id of a holder, as soon as the holder runs its program."""
        until = trio.current_time() + BEGIN_S
        while True:
            found = await self._client.ask("GET", f"/containers/{holder}/json")
            state = fields(found, "State")
            if not state.get("Running"):
                what = "the engine has ended the container of the task's networks"
                raise TemporaryFailure(what)
            if _runs(pid := int(state.get("Pid") or 0), PROGRAM):
                return pid
            if trio.current_time() > until:
                raise TaskFailed(
                    f"the engine at {self._client.address} does not run on this host",
                    hint="with PYSWARM_HOST_NETWORK=1 the node leaves networks to the engine",
                )
            await trio.sleep(LOOK_S)

    async def complete(self, task: TaskContext, pid: int) -> str:
        """Complete the namespace of a process; return the task's address for this host."""
        assert task.attach is not None
        try:
            namespace = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise TemporaryFailure("the container has ended meanwhile") from error
        try:
            attachment: Attachment = await task.attach(namespace)
            return attachment.address
        finally:
            os.close(namespace)

    def adopt(self, task_id: str, found: Mapping[str, Any]) -> bool:
        """Return whether a container, as the engine describes it, is in a namespace that a node
        made."""
        mode = str(fields(found, "HostConfig").get("NetworkMode") or "")
        kind, _, place = mode.partition(":")
        if kind == "container":
            self._holders[task_id] = place
        return kind in ("container", "ns")

    async def leave(self, task_id: str) -> None:
        """Remove the holder of a task that has ended, if it has one."""
        if (holder := self._holders.get(task_id)) is not None:
            await delete(self._client, holder)
            self._holders.pop(task_id, None)

    async def _hold(self, task: TaskContext, labels: Mapping[str, str]) -> str:
        """Create the holder of a task."""
        body = {
            "Image": REPOSITORY,
            "Entrypoint": [f"/{PROGRAM}"],
            "Hostname": task.container.hostname,  # Docker gives it to the task's container
            # it ignores other signals, and a restarting engine would wait for it
            "StopSignal": "SIGKILL",
            "Labels": {HOLDER_LABEL: task.id, NODE_LABEL: task.node_id, **labels},
            "HostConfig": {
                "NetworkMode": "none",
                "ReadonlyRootfs": True,
                "CapDrop": ["ALL"],
                "LogConfig": {"Type": "none"},
            },
        }
        # People search for a task's container by its service's name: this one must not match.
        name = f"{HOLDER_NAME}{task.id}"
        async with self._making:  # the first one may have to upload the image
            try:
                made = await create(self._client, name, body, HOLDER_LABEL)
            except NoSuchObject:
                query = {"fromSrc": "-", "repo": REPOSITORY, "tag": "latest"}
                await self._client.ask("POST", "/images/create", query, image(machine()))
                made = await create(self._client, name, body, HOLDER_LABEL)
        holder = self._holders[task.id] = str(made["Id"])
        return holder


def in_container(task: TaskContext) -> TaskContext:
    """Return the task for a container with its own networks, which finds other tasks and itself by
    the files of its ``/etc``."""
    task = in_namespace(task)
    env = {name: value for name, value in task.env.items() if name != HOSTS}  # a path of the host
    name = task.container.hostname or task.id[:NAME_LENGTH]
    task = attrs.evolve(task, env=env, container=attrs.evolve(task.container, hostname=name))
    texts = {"hosts": hosts_file(task), "resolv.conf": resolver_file(task.container, INSIDE)}
    etc = {
        f"/etc/{name}": TaskFile("config", name, f"/etc/{name}", text.encode(), "0", "0", 0o644)
        for name, text in texts.items()
    }
    return attrs.evolve(task, files={**etc, **task.files})


def program(name: str) -> bytes:
    """Return the program that sleeps on a machine of this name, in the ELF format."""
    number, instructions = SLEEPERS[name]
    code, start, head = bytes.fromhex(instructions), 0x400000, 64 + 56
    size = head + len(code)
    return (
        struct.pack("<4s4B8x", b"\x7fELF", 2, 1, 1, 0)  # 64 bits, little-endian
        + struct.pack("<HHIQQQ", 2, number, 1, start + head, 64, 0)  # an executable; its entry
        + struct.pack("<I6H", 0, 64, 56, 1, 0, 0, 0)
        + struct.pack("<II6Q", 1, 5, 0, start, start, size, size, 0x10000)  # one readable segment
        + code
    )


def image(name: str) -> bytes:
    """Return the file tree of the holder image."""
    data, out = program(name), io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        file = tarfile.TarInfo(PROGRAM)
        file.mode, file.size = 0o755, len(data)
        tar.addfile(file, io.BytesIO(data))
    return out.getvalue()


def _runs(pid: int, name: str) -> bool:
    """Return whether the process is one of this host, with this program."""
    try:
        return os.readlink(f"/proc/{pid}/exe") == f"/{name}"
    except OSError:
        return False
