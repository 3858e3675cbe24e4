"""Builds the context that an executor gets for a task: its environment and files.

``docs/reference/executors.md`` lists the variables. Those of ports hold the published ports here,
and an executor replaces them where the task must listen elsewhere (``TaskContext.host_env``).
Lists are separated by commas, and addresses have no prefix length. A task's share of a generic
resource is a fraction, such as ``0.25``, and is not set for whole units. ``DOCKER_RESOURCE_*`` has
the units' names or their number; for a share, the unit's name.
"""

from collections.abc import Iterable, Mapping

from pyswarm._core.agent.executor import TaskContext, TaskFile
from pyswarm.errors import TaskRejected
from pyswarm.model.objects import Task
from pyswarm.model.resources import Platform
from pyswarm.model.settings.shares import show_amount


def swarm_environment(task: Task, node_id: str, hostname: str) -> dict[str, str]:
    """Return the variables that the swarm sets for a task."""
    env = {
        "PYSWARM_TASK_ID": task.id,
        "PYSWARM_TASK_NAME": task.name,
        "PYSWARM_TASK_SLOT": str(task.slot),
        "PYSWARM_SERVICE_ID": task.service_id,
        "PYSWARM_SERVICE_NAME": task.service_name,
        "PYSWARM_NODE_ID": node_id,
        "PYSWARM_NODE_HOSTNAME": hostname,
    }
    for resource in task.assigned_generic:
        units = ",".join(resource.names) or str(resource.count)
        env[f"DOCKER_RESOURCE_{resource.kind}".upper()] = units
        if names := resource.names or resource.numbered:
            env[f"PYSWARM_UNITS_{resource.kind}".upper()] = ",".join(names)
        if resource.thousandths:
            env[f"PYSWARM_SHARE_{resource.kind}".upper()] = show_amount(resource.thousandths)
    addresses = [address for network in task.networks for address in network.addresses]
    if addresses:
        plain = [address.partition("/")[0] for address in addresses]
        env["PYSWARM_TASK_ADDR"] = own_addresses(task)[0]
        env["PYSWARM_TASK_ADDRS"] = ",".join(plain)
    ports = task.endpoint.ports if task.endpoint else ()
    if ports:
        env["PYSWARM_TASK_PORTS"] = ",".join(
            f"{p.published_port}:{p.target_port}/{p.protocol}@{p.publish_mode}" for p in ports
        )
        for port in ports:
            name = f"PYSWARM_PORT_{port.target_port}_{str(port.protocol).upper()}"
            env[name] = str(port.published_port)
    return env


def own_addresses(task: Task) -> list[str]:
    """Return the addresses at which a task's peers reach it, without prefix lengths. Its address on
    the ingress network, which no peer can reach, counts only if it has no other."""
    ids = [config.target for config in task.spec.networks]
    own = [
        attachment
        for attachment in task.networks
        if attachment.addresses and attachment.network_id in ids
    ]
    return [
        address.partition("/")[0]
        for attachment in own or task.networks
        for address in attachment.addresses
    ]


def parse_environment(entries: Iterable[str]) -> dict[str, str]:
    """Parse ``K=V`` entries. One without ``=`` is ignored; among duplicates, the last one wins."""
    return {
        name: value
        for name, sign, value in (entry.partition("=") for entry in entries)
        if sign and name
    }


def task_context(
    task: Task,
    *,
    hostname: str,
    files: Mapping[str, TaskFile] | None = None,
    platform: Platform = Platform(),
) -> TaskContext:
    """Build the context of ``task``, whose templates must be expanded already.

    Raises:
        TaskRejected: the task has no container spec (a network attachment, or a custom runtime).
    """
    container = task.spec.container
    if container is None:
        raise TaskRejected("this node only runs tasks with a container spec")
    env = swarm_environment(task, task.node_id, hostname) | parse_environment(container.env)
    return TaskContext(task, task.node_id, hostname, container, env, files or {}, platform=platform)
