"""Finds the running tasks whose published ports do not work, and says why.

A task without a health check counts as running, whatever it listens on. When it keeps refusing the
mesh's clients, it gets a TCP probe, whose failure has the diagnosis. Other tasks are never probed,
because a program need not expect connections that no client has made.
"""

import logging
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

import trio

from pyswarm._core.agent.abilities import ReachesTasks
from pyswarm._core.network.proxy_protocol import ignored_on_host, version_on_host
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import SwarmError, exception_text
from pyswarm.executors.probes import NetworkProbes
from pyswarm.model import Healthcheck, PortConfig, PublishMode, Task, TaskState
from pyswarm.model.settings.faults import PORT
from pyswarm.model.settings.label_settings import HOST_PROXY_LABEL, PROXY_LABEL
from pyswarm.model.settings.node_addresses import PORT_LABEL_PREFIX

logger: logging.Logger = logging.getLogger("pyswarm.mesh")

CHECK_EVERY_S = 4.0
REFUSING_S = 5.0  # how long a task must refuse clients; a single client keeps trying for longer
LOOKUP_S = 5.0  # how long the executor may take for one task
TASKS_MAX = 20  # the tasks that a node reports, each in a label of its own


class PortCheck:
    """The check of one node's tasks. Runs in the node's loop."""

    def __init__(self, node: RunningNode, executor: object) -> None:
        self._node, self._executor = node, executor
        self._warnings: set[str] = set()  # each is logged once
        self._probes = NetworkProbes(executor, node.overlay.open_socket)
        self._first_refusals: dict[tuple[str, int], float] = {}  # by task and target port
        self._suspects: dict[tuple[str, int], None] = {}
        self._problems: dict[str, tuple[str, str]] = {}  # task → its service's name, and why
        if isinstance(executor, ReachesTasks):  # otherwise no probe could ever succeed
            node.mesh.on_refused = self._on_refused

    def faults(self) -> Iterator[tuple[str, str]]:
        """Yield a code and a message for each affected service."""
        for service, problem in dict(self._problems.values()).items():
            yield PORT, f"service {service}: {problem}"

    def labels(self) -> dict[str, str]:
        """Return the engine labels from which ``explain`` takes each task's problem."""
        return {PORT_LABEL_PREFIX + id: problem for id, (_, problem) in self._problems.items()}

    @trio.lowlevel.enable_ki_protection
    async def run(self) -> None:
        """Check the tasks until cancelled."""
        while self._node.mesh.is_on:
            await trio.sleep(CHECK_EVERY_S)
            try:
                problems = await self._missing_headers() | await self._refusals()
            except Exception as error:  # a failing executor must not stop the node
                self._node.observe("health.failed", "error", {"error": exception_text(error)})
            else:
                self._problems = dict(islice(problems.items(), TASKS_MAX))

    def _on_refused(self, task_id: str, port: int) -> None:
        task = self._running(task_id)
        ports = task.endpoint.ports if task is not None and task.endpoint is not None else ()
        if any(published.target_port == port for published in ports):
            now = trio.current_time()
            if now - self._first_refusals.setdefault((task_id, port), now) >= REFUSING_S:
                self._suspects[task_id, port] = None

    def _running(self, task_id: str) -> Task | None:
        agent = self._node.machine.agent
        task, status = agent.task(task_id), agent.status(task_id)
        if task is None or status is None or status.state is not TaskState.RUNNING:
            return None
        return task if task.desired_state <= TaskState.COMPLETE else None

    async def _refusals(self) -> dict[str, tuple[str, str]]:
        problems: dict[str, tuple[str, str]] = {}
        for key in list(self._first_refusals):
            task_id, port = key
            task = self._running(task_id)
            if task is not None and (key not in self._suspects or len(problems) >= TASKS_MAX):
                continue
            if task is not None and (reason := await self._probe(task_id, port)):
                advice = f"listen on all addresses, at the port in PYSWARM_PORT_{port}_TCP"
                problems[task_id] = task.service_name, f"clients are refused: {reason}; {advice}"
            else:
                del self._first_refusals[key]
                self._suspects.pop(key, None)
        return problems

    async def _probe(self, task_id: str, port: int) -> str:
        try:
            with trio.move_on_after(LOOKUP_S):
                return await self._probes.probe(task_id, Healthcheck(("TCP", str(port))))
            return f"the connection to port {port} timed out"
        except SwarmError:
            return ""  # the task has ended, or the executor reports an outage
        finally:
            self._probes.forget(task_id)

    async def _missing_headers(self) -> dict[str, tuple[str, str]]:
        """Return the tasks that expect the PROXY protocol at a port that bypasses this node."""
        problems, warnings = {}, set[str]()
        for task_id, _ in list(self._node.machine.agent.tasks()):
            task = self._running(task_id)
            if task is None or task.endpoint is None:
                continue
            ports = task.endpoint.ports
            warnings.update(
                ignored_on_host(task.service_name, task.service_labels, task.spec, ports)
            )
            for port in () if self._node.overlay.has(task_id) else ports:
                if (label := self._proxy_label(task, port)) and await self._bypasses(task, port):
                    problems[task_id] = (
                        task.service_name,
                        (
                            f"the label {label} has no effect on port {port.target_port}, which "
                            "the task or its engine has opened; remove the label, or publish the "
                            "port under another number in the routing mesh"
                        ),
                    )
        for warning in sorted(warnings - self._warnings):
            logger.warning("%s", warning)
        self._warnings = warnings
        return problems

    def _proxy_label(self, task: Task, port: PortConfig) -> str:
        """Return the label that asks for the PROXY protocol at a port, or ""."""
        if port.publish_mode is PublishMode.HOST:
            return HOST_PROXY_LABEL if version_on_host(task.spec) == "v2" else ""
        frontend = self._node.mesh.view.frontends.get(task.service_id)
        return PROXY_LABEL if frontend is not None and frontend.proxy_protocol else ""

    async def _bypasses(self, task: Task, port: PortConfig) -> bool:
        if not isinstance(self._executor, ReachesTasks):
            return True
        with suppress(SwarmError), trio.move_on_after(LOOKUP_S):
            reached = None
            if port.published_port == port.target_port:
                reached = await self._executor.reach(task.id, port.target_port, str(port.protocol))
            return not self._node.mesh.forwards(task, port, reached)
        return False
