"""Removes the abandoned containers that a node left behind before it was restarted.

An engine may create such a container even after the restart, if the node was killed while the
engine handled its request. So each new container is checked, and all containers are checked again
after the engine has been unreachable.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

import trio

from pyswarm._io.docker_client.engine import EngineClient, items
from pyswarm.errors import SwarmError
from pyswarm.executors.container.mutations import delete
from pyswarm.executors.container.ownership import NODE_LABEL, abandoned_containers, is_abandoned

logger: logging.Logger = logging.getLogger("pyswarm.executor")

LIST_TIMEOUT_S = 10.0  # how long a starting node waits for the engine's list of containers


class Leftovers:
    """The abandoned containers of one engine. ``tasks`` holds the ids of the tasks that the node
    knows."""

    def __init__(self, client: EngineClient) -> None:
        self._client = client
        self._node_id = ""
        self.tasks: set[str] = set()
        self._inherited: set[str] = set()  # tasks of earlier runs that were not prepared again

    def set_owner(self, node_id: str, tasks: Iterable[str]) -> None:
        """Set the node that owns the containers, and the tasks that it knows."""
        self._node_id, self.tasks = node_id, set(tasks)
        self._inherited = set(self.tasks)

    def is_new(self, task_id: str) -> bool:
        """Note that a task is being prepared. Return whether it certainly has no container yet."""
        is_known = task_id in self.tasks or not self._node_id
        self.tasks.add(task_id)
        self._inherited.discard(task_id)
        return not is_known

    async def remove(self) -> None:
        """Remove all abandoned containers. An engine that does not answer now may do so later."""
        query = {"all": True, "filters": {"label": [NODE_LABEL]}}
        try:
            response = await self._client.ask(
                "GET", "/containers/json", query, timeout_s=LIST_TIMEOUT_S
            )
            rows = items(response)
            for container_id in abandoned_containers(
                rows, self._node_id, self.tasks, self._inherited
            ):
                await delete(self._client, container_id)
        except SwarmError as error:
            logger.warning(
                "cannot list the containers left by earlier runs of this node: %s", error
            )

    def remove_if_abandoned(self, container_id: str, labels: Mapping[str, str]) -> None:
        """Remove a new container if it is abandoned."""
        if self._node_id and is_abandoned(labels, self._node_id, self.tasks):
            trio.lowlevel.spawn_system_task(self._remove_one, container_id)

    async def _remove_one(self, container_id: str) -> None:
        try:
            await delete(self._client, container_id)
        except SwarmError as error:
            logger.warning(
                "cannot remove a container left by an earlier run of this node: %s", error
            )
