"""Converts ``depends_on`` to the order in which a stack's services first start."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pyswarm.compose.services import ObjectUse
from pyswarm.compose.stack import Condition

CONDITIONS: dict[str, Condition] = {
    "service_started": "started",
    "service_healthy": "healthy",
    "service_completed_successfully": "completed",
}


def start_dependencies(
    services: Mapping[str, Mapping[str, Any]],
) -> dict[str, dict[str, Condition]]:
    """Return, for each service, the services that it waits for and the condition for each. In the
    result, every service comes after the services that it waits for.

    Only jobs are ever completed, and services in a cycle would wait forever.
    """
    uses = {
        key: {
            name: (use, condition)
            for name, use in reversed(raw.get("depends_on", {}).items())  # popped from the end
            if (condition := _condition(name, use, services)) is not None
        }
        for key, raw in services.items()
    }
    dependencies: dict[str, dict[str, Condition]] = {}
    visited: dict[str, dict[str, Condition]] = {}  # the services visited by the depth-first search
    for first in services:
        stack = [first]
        while stack:
            key = stack[-1]
            conditions = visited.setdefault(key, {})
            name = next(reversed(uses[key]), None)
            if key in dependencies or name is None:
                dependencies[key] = conditions
                stack.pop()
            elif name in dependencies:
                conditions[name] = uses[key].pop(name)[1]
            elif name in visited:
                use, _ = uses[key].pop(name)
                _drop(use, f"{key!r} and {name!r} wait for each other", "leave one of them out")
            else:
                stack.append(name)
    return dependencies


def _drop(use: ObjectUse, problem: str, instead: str) -> None:
    """Warn about an impossible condition, or refuse it if it would skip a migration."""
    if use.raw.get("condition") == "service_completed_successfully":
        use.entry.note(use.entry.refuse(problem, instead))
    else:
        use.entry.warn(problem, instead)


def _condition(
    name: str, use: ObjectUse, services: Mapping[str, Mapping[str, Any]]
) -> Condition | None:
    if name not in services:
        if use.raw.get("required", True):
            _drop(use, f"there is no service {name!r} to wait for", "correct or remove it")
        return None
    if use.raw.get("restart"):
        use.entry.warn(
            "a swarm does not restart a service when its dependency changes", "leave out 'restart'"
        )
    condition = CONDITIONS[use.raw.get("condition", "service_started")]
    is_job = services[name].get("deploy", {}).get("mode", "").endswith("-job")
    if condition == "started" and is_job and "condition" in use.raw:
        return "running"
    if condition == "completed" and not is_job:
        instead = f"remove 'deploy.mode' and 'restart' from {name!r}"
        _drop(use, f"{name!r} is not a job, so it never completes", instead)
        return None
    return condition
