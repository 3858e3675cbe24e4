"""Gives the tasks of a Docker swarm those ``PYSWARM_…`` variables that its templates can supply.

They are entries of the service's environment whose values begin with a template comment. The mirror
recognizes them by that comment and hides them, so a spec reads back as it was written. Docker
replaces the tasks of a service whose environment changes. An existing service therefore gets the
variables only with an update that replaces its tasks anyway.
"""

from collections.abc import Iterator
from typing import Any

from pyswarm._core.docker_api.convert.objects import Json

VARIABLES_SINCE = (1, 33)  # the first API version whose templates have the node's hostname

MARK = "{{/* set by pyswarm */}}"

_TEMPLATES = {
    "TASK_ID": "{{.Task.ID}}",
    "TASK_NAME": "{{.Task.Name}}",
    # Docker puts the node's ID in the place of slot 0.
    "TASK_SLOT": "{{if eq .Task.Slot .Node.ID}}0{{else}}{{.Task.Slot}}{{end}}",
    "SERVICE_ID": "{{.Service.ID}}",
    "SERVICE_NAME": "{{.Service.Name}}",
    "NODE_ID": "{{.Node.ID}}",
    "NODE_HOSTNAME": "{{.Node.Hostname}}",
}


def with_variables(spec: Json, service: Json | None, *, is_on_host: bool = False) -> Json:
    """Return a spec with the variables, unless it leaves tasks of the existing ``service`` running.
    ``is_on_host`` is whether the service uses the host's network."""
    template = without_variables(spec["TaskTemplate"])
    container = template.get("ContainerSpec")
    if container is None or (service and _task_parts(spec) == _task_parts(service["Spec"])):
        return spec
    # An update that has not completed has left tasks of the previous spec.
    previous = (service or {}).get("PreviousSpec")
    if previous and _task_parts(spec) == _task_parts(previous) and not _is_updated(service or {}):
        container = {**container, "Env": previous["TaskTemplate"]["ContainerSpec"].get("Env")}
        return {**spec, "TaskTemplate": {**template, "ContainerSpec": container}}
    own = container.get("Env") or ()
    names = {entry.partition("=")[0] for entry in own}
    variables = {f"PYSWARM_{name}": value for name, value in _variables(spec, is_on_host)}
    added = [f"{name}={MARK}{value}" for name, value in variables.items() if name not in names]
    container = {**container, "Env": [*added, *own]}
    return {**spec, "TaskTemplate": {**template, "ContainerSpec": container}}


def without_variables(template: Json) -> Json:
    """Return the spec of a task without the variables."""
    container = template.get("ContainerSpec") or {}
    env = container.get("Env") or ()
    own = [entry for entry in env if not entry.partition("=")[2].startswith(MARK)]
    if len(own) == len(env):
        return template
    return {**template, "ContainerSpec": {**container, "Env": own}}


def _is_updated(service: Json) -> bool:
    return str((service.get("UpdateStatus") or {}).get("State")).endswith("completed")


def _variables(spec: Json, is_on_host: bool) -> Iterator[tuple[str, str]]:
    container = spec["TaskTemplate"]["ContainerSpec"]
    yield from _TEMPLATES.items()
    if container.get("Secrets"):
        yield "SECRETS_DIR", "/run/secrets"
    for number, mount in enumerate(container.get("Mounts") or (), 1):
        yield f"MOUNT_{number}", mount.get("Target", "")
    for port in _ports(spec):
        target = port.get("TargetPort", 0)
        # Nothing forwards a port in the host's network, so the task must bind the published one.
        number = (is_on_host and port.get("PublishedPort")) or target
        yield f"PORT_{target}_{port.get('Protocol', 'tcp').upper()}", str(number)


def _ports(spec: Json) -> list[Json]:
    return (spec.get("EndpointSpec") or {}).get("Ports") or []


def _task_parts(spec: Json) -> Any:
    """Return the parts of a service's spec whose change is certain to replace its tasks."""
    template = {**without_variables(spec["TaskTemplate"]), "Placement": None}
    return _significant([template, _ports(spec)])


def _significant(value: Any) -> Any:
    if isinstance(value, dict):
        items = ((key, _significant(item)) for key, item in value.items())
        return {key: item for key, item in items if item and key != "Consistency"}  # never stored
    if isinstance(value, list | tuple):
        return [_significant(item) for item in value]
    return value
