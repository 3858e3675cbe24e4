"""Runs the tasks of plug-in services: each keeps one of Docker's managed plug-ins installed.

Stopping a task leaves its plug-in alone, because a drain or a restart of the node must not take a
driver from mounted volumes. The plug-in goes with its service's last task on this node.

A plug-in cannot have labels, so an empty volume records which service has installed it. A plug-in
without that record is used if it matches the spec, but is never changed or removed.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Any

import trio

from pyswarm._core.agent import Operation, Started, TaskFailed, TaskRejected
from pyswarm._io.docker_client.engine import EngineClient, NoSuchObject, fields, items
from pyswarm.errors import InvalidArgument
from pyswarm.executors.container.mutations import shield_request
from pyswarm.executors.container.states import engine_errors
from pyswarm.model import Task
from pyswarm.model.engine_plugins import checked_plugin
from pyswarm.model.images import ImageReference

POLL_S = 5.0  # how often a running task looks at its plug-in
ENABLE_S = 30  # how long the engine waits for a plug-in's socket, as in Docker's swarm mode


class PluginTasks:
    """The plug-in tasks of one engine. ``refresh`` updates the node's list of drivers."""

    def __init__(self, client: EngineClient, refresh: Callable[[], Awaitable[None]]) -> None:
        self._client = client
        self._refresh = refresh
        self._users: dict[str, str] = {}  # the record of each task's plug-in, by task id
        self._changing = trio.Lock()

    def resume(self, tasks: Iterable[Task]) -> None:
        """Count the tasks from before a restart as users, since an ended one gets no operation."""
        for task in tasks:
            with suppress(TaskRejected):  # an invalid spec has installed nothing
                self._users[task.id] = _Plugin(self._client, task).record

    async def perform(self, task: Task, operation: Operation) -> Started | None:
        """Carry out one operation. Every operation also works after a restart of the node."""
        plugin = _Plugin(self._client, task)
        self._users[task.id] = plugin.record
        with engine_errors(TaskRejected if operation is Operation.PREPARE else TaskFailed):
            if operation is Operation.WAIT:
                await plugin.watch()
            async with self._changing:
                if operation is Operation.PREPARE:
                    await self._client.version()
                    if self._client.is_podman:
                        raise TaskRejected("plug-in services need Docker, and this node has Podman")
                elif operation is Operation.START:  # only now has its predecessor stopped
                    await plugin.install()
                    await self._refresh()
                    return Started()
                elif operation is Operation.REMOVE:
                    del self._users[task.id]
                    if plugin.record not in self._users.values():
                        await plugin.remove()
                        await self._refresh()
        return None


class _Plugin:
    """The plug-in that one task wants."""

    def __init__(self, client: EngineClient, task: Task) -> None:
        assert task.spec.generic is not None
        try:
            self._spec = checked_plugin(json.loads(task.spec.generic.payload))
        except (ValueError, InvalidArgument) as error:
            raise TaskRejected(f"the plug-in's spec is invalid: {error}") from None
        self._client = client
        # Without a tag, the engine would also take the name for the prefix of an id.
        name = self._spec.get("name", self._spec["remote"]).partition("@")[0]
        self._name = name if ":" in name.rpartition("/")[2] else f"{name}:latest"
        self._path = f"/plugins/{self._name}"
        self._is_wanted_enabled = not self._spec.get("disabled")
        digest = sha256(f"{task.service_name} {self._name}".encode()).hexdigest()
        self.record = f"pyswarm-plugin-{digest[:16]}"

    async def _get(self, path: str) -> Mapping[str, Any] | None:
        with suppress(NoSuchObject):
            return fields(await self._client.ask("GET", path))
        return None

    async def _is_ours(self) -> bool:
        return await self._get(f"/volumes/{self.record}") is not None

    async def install(self) -> None:
        ask, env = self._client.ask, self._spec.get("env", [])
        if await self._get(f"{self._path}/json") is None:
            await ask("POST", "/volumes/create", None, {"Name": self.record})
            await self._pull("/plugins/pull")
        found = await ask("GET", f"{self._path}/json")
        is_enabled = found["Enabled"]
        installed = ImageReference.parse(found.get("PluginReference") or self._name)
        is_outdated = installed.tagged != ImageReference.parse(self._spec["remote"]).tagged
        lacks_env = not set(env) <= set(items(fields(found, "Settings").get("Env")))
        if not (is_outdated or lacks_env) and is_enabled == self._is_wanted_enabled:
            return
        if not await self._is_ours():
            raise TaskFailed(
                f"the plug-in {self._name} exists with other settings, and this service did not "
                "install it; remove it, or choose another name"
            )
        if is_enabled:  # as in Docker, a driver that is in use can be upgraded, but not turned off
            await ask("POST", f"{self._path}/disable", {"force": self._is_wanted_enabled})
        try:
            if is_outdated:
                await self._pull(f"{self._path}/upgrade")
            if env:
                await ask("POST", f"{self._path}/set", None, env)
            is_enabled = self._is_wanted_enabled
        finally:
            if is_enabled:  # after a failed upgrade, the former version serves again
                with shield_request():
                    await ask("POST", f"{self._path}/enable", {"timeout": ENABLE_S})

    async def _pull(self, path: str) -> None:
        query = {"remote": self._spec["remote"], "name": self._name}
        privileges = [{"value": [], **privilege} for privilege in self._spec.get("privileges", ())]
        async with self._client.open("POST", path, query, privileges) as reply:
            async for message in reply.values():  # an error comes after the status 200
                if problem := fields(message, "errorDetail").get("message") or message.get("error"):
                    raise TaskFailed(f"the plug-in {self._name} cannot be pulled: {problem}")

    async def watch(self) -> None:
        """Raise ``TaskFailed`` once the plug-in is no longer as the task has left it."""
        while found := await self._get(f"{self._path}/json"):
            if found["Enabled"] != self._is_wanted_enabled:
                change = "enabled" if found["Enabled"] else "disabled"
                raise TaskFailed(f"the plug-in {self._name} was {change}")
            await trio.sleep(POLL_S)
        raise TaskFailed(f"the plug-in {self._name} was removed")

    async def remove(self) -> None:
        if await self._is_ours():
            with suppress(NoSuchObject):
                await self._client.ask("DELETE", self._path, {"force": True})
            await self._client.ask("DELETE", f"/volumes/{self.record}")
