"""The Engine API over an in-memory store, with handlers served by the control API."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

import attrs

from pyswarm._base.steps import finish
from pyswarm._core.docker_api import operations
from pyswarm._core.docker_api.errors import answer_to
from pyswarm._core.docker_api.host_info import HostInfo
from pyswarm._core.docker_api.host_operations import HostState, HostStatus
from pyswarm._core.docker_api.local import AttachedNetworks, Container, Containers
from pyswarm._core.docker_api.messages import Response
from pyswarm._core.docker_api.rendering import RenderCache
from pyswarm._core.docker_api.routes import request_of, route
from pyswarm._core.node.handlers.unmet_limits import unmet_limits
from pyswarm.errors import HostRefusal, NotFound, SwarmError, Unavailable
from pyswarm.model import Sealed, Service, Task
from support.control_harness import ControlHarness

SELF = "h7x8vzgl1229e6lmu406qc7km"
ACTIVE = HostStatus(
    state=HostState.ACTIVE, node_id=SELF, node_addr="10.99.0.11", control_available=True
)

READS = (operations.Read, operations.ReadInSteps)


class InMemoryApi:
    """Runs the handlers of the Engine API as the server does, against an in-memory store.

    ``refusal`` is the error with which a node that is not a manager answers swarm operations.
    """

    def __init__(
        self, desk: ControlHarness | None = None, *, refusal: SwarmError | None = None
    ) -> None:
        self.desk = desk or ControlHarness()
        self.refusal = refusal
        self.is_manager = isinstance(refusal, Unavailable)  # one that knows no leader
        self.status = ACTIVE
        self.attached_networks = AttachedNetworks()
        self.drivers = ("vault",)
        self.rendered = RenderCache()
        self.reachability: dict[str, str] = {}
        self.commands: list[Any] = []

    def request(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        raw = body.encode() if isinstance(body, str) else json.dumps(body).encode()
        raw = b"" if body is None else raw
        headers = {"content-type": "application/json", **(headers or {})}
        relayed: SwarmError | None = None
        try:
            request = request_of(method, target, headers, raw)
            handler, params = route(request)
            conversation = handler(request, *params)
            operation = next(conversation)
            while True:
                try:
                    answer = self._answer(operation)
                except SwarmError as error:
                    is_own = isinstance(operation, READS) and error is not self.refusal
                    is_own = is_own or isinstance(error, HostRefusal)
                    relayed = None if is_own else error
                    operation = conversation.throw(error)
                else:
                    operation = conversation.send(answer)
        except StopIteration as end:
            assert isinstance(end.value, Response)
            return end.value
        except SwarmError as error:
            return answer_to(error, relayed=error is relayed)

    def get(self, target: str, method: str = "GET", body: Any = None, **headers: str) -> Any:
        """The decoded answer of a request that succeeds."""
        answer = self.request(method, f"/v1.41{target}", body, headers)
        assert answer.status < 300, answer.body
        return json.loads(answer.body) if answer.body else None

    def post(self, target: str, body: Any = None, **headers: str) -> Any:
        return self.get(target, "POST", body, **headers)

    def status_and_message(
        self, method: str, target: str, body: Any = None, version: str = "1.41"
    ) -> Any:
        """Return the status of the response, and its message if it is an error."""
        answer = self.request(method, f"/v{version}{target}", body)
        message = json.loads(answer.body)["message"] if answer.status >= 400 else ""
        return answer.status, message

    def _answer(self, operation: Any) -> Any:
        if isinstance(operation, operations.HostOperation | operations.LocalOperation):
            return self._local(operation)
        is_stale = isinstance(operation, READS) and operation.stale
        if self.refusal is not None and not (is_stale and self.is_manager):
            raise self.refusal
        match operation:
            case operations.Read(query=query):
                return query(self.desk.store, self.live())
            case operations.ReadInSteps(query=query):
                return finish(query(self.desk.store, self.live()))
            case operations.Submit(body=body):
                self.commands.append(body)
                return self.desk.ask(body)
            case operations.SealPayload(data=data):
                return seal(data)
            case operations.CheckDriver(name=name):
                if name not in self.drivers:
                    raise NotFound(f'plugin "{name}" not found')
                return None
            case operations.OpenSealed(sealed=sealed):
                return sealed.ciphertext
            case operations.PrepareSpec(spec=spec, auth=auth):
                container = attrs.evolve(spec.task.container, registry_auth=f"sealed {auth}")
                task = attrs.evolve(spec.task, container=container)
                return attrs.evolve(spec, task=task)
            case operations.ListWarnings(spec=spec):
                return tuple(unmet_limits(spec, self.desk.store))
        raise AssertionError(f"not answered: {operation}")

    def _local(self, operation: Any) -> Any:
        """Answer an operation of the host or the node, which needs no manager."""
        match operation:
            case operations.ShowHostStatus():
                return self.status
            case operations.ShowHostInfo():
                return HostInfo(now=self.desk.now)
            case operations.ListAttachedNetworks():
                return self.attached_networks
        assert operation == operations.ListContainers()
        tasks = self.desk.store.tasks_of_node(SELF)
        return Containers(0.0, tuple([Container(task=task, node_id=SELF) for task in tasks]))

    def live(self) -> operations.LiveState:
        return operations.LiveState(
            node_id=SELF, leader_id=SELF, reachability=self.reachability, rendered=self.rendered
        )


def seal(data: bytes) -> Sealed:
    """Seal a payload without encrypting it. Equal payloads have equal digests."""
    return Sealed(1, b"n", data, len(data), hashlib.sha256(data).digest())


def task_of(service: Service, id: str, **fields: Any) -> Task:
    return Task(
        id=id,
        service_id=service.id,
        spec=service.spec.task,
        spec_version=service.spec_version,
        service_name=service.spec.name,
        service_labels=service.spec.labels,
        **fields,
    )
