"""The table of what each backend supports.

A backend supports everything except the features listed in its row. For each of these, the row
gives the error for a call that needs the feature. If it gives no error, the feature is optional,
and the SDK works without it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, NamedTuple

from pyswarm.errors import FailedPrecondition, SwarmError, Unimplemented

Feature = Literal[
    # Methods and options of the public API.
    "backup",
    "ca_rotation",
    "code",
    "collector",
    "crash",
    "credentials",
    "drain_order",
    "driver_functions",
    "image_resolver",
    "jobs",
    "leave",
    "locks",
    "objects",
    "owners",
    "plugins",
    "recover",
    "reschedule",
    "resolve",
    "maps",
    "results",
    "retries",
    "state_quota",
    "task_commands",
    "transactions",
    "usage",
    "volumes",
    "wait_stopped",
    # The backend has a running node, and so implements ``NodeBackend``.
    "node",
    # The store is the swarm's own, and pyswarm's reconcilers act on it.
    "own_store",
    # The output of failed tasks is cheap enough to add to outcomes and explanations.
    "last_lines",
    # Services can wait for others to start.
    "start_order",
]


class Refusal(NamedTuple):
    """The error for a call that needs a feature which the backend lacks."""

    message: str
    hint: str = ""
    error: type[SwarmError] = Unimplemented


Unsupported = Mapping[Feature, Refusal | None]


def _not_on_docker(feature: str, hint: str) -> Refusal:
    return Refusal(f"{feature} is not supported on a Docker swarm", hint)


_NEEDS_A_NODE = "this needs a pyswarm node: use Cluster.init or Cluster.join"
_CALL_IT_THERE = "call this method in the process that runs the manager"

LOCAL: Unsupported = {}

REMOTE: Unsupported = {
    "collector": Refusal(
        "metrics are collected in the node's own process",
        "scrape the process that runs the node",
        FailedPrecondition,
    ),
    "driver_functions": Refusal(
        "a driver function cannot be sent to a daemon", _CALL_IT_THERE, FailedPrecondition
    ),
    "image_resolver": Refusal(
        "an image resolver cannot be sent to a daemon", _CALL_IT_THERE, FailedPrecondition
    ),
    "node": None,
}


def _not_for_clients(method: str, hint: str) -> Refusal:
    return Refusal(
        f"{method}() acts on one node, and a client of pyswarm:// is not tied to any",
        hint,
        FailedPrecondition,
    )


NETWORK: Unsupported = {
    **REMOTE,
    "crash": _not_for_clients("crash", _CALL_IT_THERE),
    "leave": _not_for_clients("leave", "to disconnect, leave the block of Cluster.connect"),
    "volumes": Refusal(
        "volumes belong to one node, and a client of pyswarm:// is not tied to any",
        "connect to that node's daemon",
        FailedPrecondition,
    ),
    "wait_stopped": _not_for_clients("wait_stopped", _CALL_IT_THERE),
}

_IN_THE_NODE = "this function must run in the node: start it without own_process=True"

CHILD: Unsupported = {
    "driver_functions": Refusal(
        "a driver function cannot be sent to the node's process", _IN_THE_NODE, FailedPrecondition
    ),
    "image_resolver": Refusal(
        "an image resolver cannot be sent to the node's process", _IN_THE_NODE, FailedPrecondition
    ),
    "node": None,
}

DOCKER: Unsupported = {
    "backup": _not_on_docker(
        "backup()",
        "stop a manager's engine and copy /var/lib/docker/swarm; pyswarm --on docker export",
    ),
    "ca_rotation": _not_on_docker("rotating the root CA", "docker swarm ca --rotate"),
    "code": _not_on_docker("code=", "build an image that contains the code"),
    "collector": _not_on_docker("collector()", _NEEDS_A_NODE),
    "crash": _not_on_docker("crash()", "use LocalSwarm or the simulator to test failures"),
    "credentials": Refusal(
        "a Docker swarm has no credentials with limited rights",
        "run a pyswarm node in the application, or connect to a pyswarm daemon",
    ),
    "drain_order": Refusal(
        "Docker's managers stop the tasks of a drained node at once",
        "call drain(wait=True) without order or graceful, and activate() afterwards",
        FailedPrecondition,
    ),
    "driver_functions": Refusal(
        "functions cannot be secret drivers on a Docker swarm",
        "install a plugin on its managers: docker plugin install",
    ),
    "jobs": Refusal(
        "a Docker swarm cannot remove a job whose caller has died, so it has no run or call",
        'use services.create(mode="replicated-job")',
    ),
    "leave": _not_on_docker("leave()", "on the node itself: docker swarm leave"),
    "locks": Refusal(
        "a Docker swarm has no locks",
        "run a pyswarm node in the application, or connect to a pyswarm daemon",
    ),
    "objects": _not_on_docker(
        "objects()", "custom objects and controllers need a pyswarm node or daemon"
    ),
    "owners": _not_on_docker("owner=", "omit it, and remove the object yourself"),
    "plugins": _not_on_docker("remove_plugin()", "Docker's managers have no admission functions"),
    "recover": _not_on_docker(
        "recover()", "if the quorum is lost for good: docker swarm init --force-new-cluster"
    ),
    "reschedule": _not_on_docker(
        "reschedule()", "Docker's scheduler has no plug-ins, and retries by itself"
    ),
    "resolve": _not_on_docker("resolve()", _NEEDS_A_NODE),
    "maps": _not_on_docker("map()", "create a replicated job, whose tasks read their own items"),
    "retries": _not_on_docker("retry_failed()", "update the job with force=True"),
    "results": _not_on_docker("results()", "let the tasks write their results to shared storage"),
    "state_quota": _not_on_docker("state_quota", "Docker's managers do not limit their state"),
    "task_commands": _not_on_docker("task.run()", "use `docker exec` on the task's node"),
    "volumes": _not_on_docker("volumes", "use `docker volume` on the node"),
    "transactions": _not_on_docker("a transaction", "make the changes one by one"),
    "usage": _not_on_docker("usage()", _NEEDS_A_NODE),
    "wait_stopped": _not_on_docker(
        "wait_stopped()", "wait for what you need: service.wait_converged()"
    ),
    "node": None,
    "own_store": None,
    "last_lines": None,
    "start_order": None,
}

READ_ONLY = "this connection is read-only"
MAY_WRITE = "connect with Cluster.connect(…, write=True) to allow changes"
