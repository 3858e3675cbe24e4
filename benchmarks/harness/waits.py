"""A wait for benchmarks that time the start of tasks."""

from __future__ import annotations

from pyswarm import Converged, ServiceHandle


async def wait_running(service: ServiceHandle, timeout: float) -> None:
    """Wait until all tasks run. ``wait_converged`` would add their minimum uptime to the time."""
    backend = service._store_backend
    watcher = backend.convergence_watcher(service.value, monitored=False)
    outcome = await backend.wait_in_steps(watcher.check_in_steps, timeout=timeout)
    assert isinstance(outcome, Converged), outcome
