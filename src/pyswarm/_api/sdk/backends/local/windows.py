"""Refuses the services that a manager on Windows cannot run, so that nobody waits for them."""

from __future__ import annotations

from pyswarm._api.sdk.backends.protocols import NodeBackend
from pyswarm._io.host.platforms import require_unix
from pyswarm.errors import Unimplemented
from pyswarm.executors.function import FallbackExecutor
from pyswarm.model import Replicated, ServiceSpec
from pyswarm.model.images import HOST_IMAGE


def check_request(backend: NodeBackend, request: object) -> None:
    """Raise ``Unimplemented`` if a request, or one of its steps, has a service that needs Unix."""
    for step in (request, *getattr(request, "steps", ())):
        spec = getattr(step, "spec", None)
        if not isinstance(spec, ServiceSpec):
            continue
        if backend.mesh.is_on and spec.endpoint and spec.endpoint.ports:
            require_unix("publishing a port")
        if _runs_processes(spec) and _is_alone_without_executor(backend):
            raise Unimplemented(
                f"service {spec.name} runs processes, which needs Linux or macOS",
                hint="use WSL, first join a node that runs on one of those systems, or run a "
                "Python function instead with executor=CallableExecutor({'host': function})",
            )


def _runs_processes(spec: ServiceSpec) -> bool:
    container = spec.task.container
    if container is None or spec.mode == Replicated(0):
        return False
    return container.image.removesuffix(":latest") == HOST_IMAGE


def _is_alone_without_executor(backend: NodeBackend) -> bool:
    return (
        isinstance(backend.executor, FallbackExecutor)
        and backend.is_manager
        and all(node.id == backend.node_id for node in backend.store.nodes())
    )
