"""The placeholders in a service's spec: names and ids of the task, its service and its node.

Placeholders are expanded in the values of environment variables, the sources and targets of mounts,
the values of a volume's labels and driver options, and the host name. This happens on the node that
runs the task. When a service is created or changed, the same fields are expanded for a sample task,
so that a template that cannot work is refused at once.

The payloads of configs and secrets with the template driver ``golang`` have three more functions:
``secret "target"`` and ``config "target"`` return the payload of another secret or config of the
task (without expanding it), and ``env "NAME"`` returns an environment variable.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import attrs

from pyswarm.errors import TemplateError, TemplateFailure
from pyswarm.model import ContainerSpec, Mount, Task, replace
from pyswarm.model.labels import Labels
from pyswarm.model.objects import NodeDescription
from pyswarm.model.strings import go_quote, mask_passwords
from pyswarm.templating.engine import NAME, Lookup, check, expand, expand_with_secrets
from pyswarm.templating.values import Struct, octets, text_from

DRIVER = "golang"
"""The name of the only template driver."""
PAYLOAD_FUNCTIONS = ("secret", "config", "env")

_PLACEHOLDER = re.compile(
    r"""
    \{\{ (?=[^{}]*\.[A-Z]) (?: [^{}"`] | "[^"]{0,2}" )* \}\}  # its strings are only separators
    | \{\{ \.(?:Service|Node|Task) [\w.]* $                   # it is not closed
    """,
    re.VERBOSE,
)
"""An action that reads the task's context, and so can be quoted in an error."""

_MISSING_TARGET = re.compile(r"error calling \w+: (\w+ target .* not found)$")


def context(
    *,
    service: tuple[str, str, Labels | None],
    node: tuple[str, str, str, str],
    task: tuple[str, str, str],
) -> Struct:
    """Create the value of ``.`` from service (id, name, labels), node (id, host name, architecture,
    operating system) and task (id, name, slot)."""
    platform = Struct("template.Platform", Architecture=node[2], OS=node[3])
    return Struct(
        "*template.Context",
        Service=Struct(
            "struct { ID string; Name string; Labels map[string]string }",
            ID=service[0],
            Name=service[1],
            Labels=dict(service[2] or {}),
        ),
        Node=Struct(
            "struct { ID string; Hostname string; Platform template.Platform }",
            ID=node[0],
            Hostname=node[1],
            Platform=platform,
        ),
        Task=Struct(
            "struct { ID string; Name string; Slot string }", ID=task[0], Name=task[1], Slot=task[2]
        ),
    )


def task_context(task: Task, description: NodeDescription) -> Struct:
    """Create the value of ``.`` for a task; in a global service or job, ``.Task.Slot`` is its
    node's id."""
    platform = description.platform
    return context(
        service=(task.service_id, task.service_name, task.service_labels),
        node=(task.node_id, description.hostname, platform.architecture, platform.os),
        task=(task.id, task.name, str(task.slot) if task.has_slot_number else task.node_id),
    )


def expand_task(task: Task, description: NodeDescription) -> Task:
    """Expand the placeholders of a task. Raises :class:`TemplateError` if one is invalid."""
    container = task.spec.container
    if container is None:
        return task
    filled = expand_container(container, task_context(task, description))
    if filled is container:
        return task
    return replace(task, spec=attrs.evolve(task.spec, container=filled))


def check_container(container: ContainerSpec) -> ContainerSpec:
    """Expand ``container`` for a sample task, as Swarm does before it accepts a service; the
    sample's service has no labels."""
    return expand_container(container, _SAMPLE_CONTEXT)


_SAMPLE_CONTEXT = context(
    service=("serviceid", "servicename", None),
    node=("nodeid", "nodeHostname", "architecture", "os"),
    task=("", "taskname", "1"),
)


def expand_container(container: ContainerSpec, values: Struct) -> ContainerSpec:
    """Expand the fields of ``container`` that may have placeholders. Return the same object if no
    field has any.

    Raises:
        TemplateError: the message is Swarm's: ``expanding env failed: …``, ``expanding mounts
            failed: …`` or ``expanding hostname failed: …``.
    """
    env = tuple(_env(entry, values) for entry in container.env)
    mounts = tuple(_mount(mount, values) for mount in container.mounts)
    hostname = _expand_string(container.hostname, values, "expanding hostname failed")
    hostname = hostname.replace("\n", "")  # a line break would add an entry to /etc/hosts
    if (env, mounts, hostname) == (container.env, container.mounts, container.hostname):
        return container
    return attrs.evolve(container, env=env, mounts=mounts, hostname=hostname)


def _expand_string(text: str, values: Struct, *problem: str) -> str:
    try:
        return expand(text, values)
    except TemplateError as error:
        raise error.within(": ".join(problem)) from None


def _env(entry: str, values: Struct) -> str:
    name, sign, value = entry.partition("=")
    if "{{" not in value:
        return entry
    try:
        return f"{name}{sign}{expand(value, values)}"
    except TemplateError as error:
        # Everything but the placeholders may be a password, even if it contains braces.
        literal = _PLACEHOLDER.sub("", value)
        what = f"expanding env {go_quote(f'{name}=…' if literal else entry)}"
        harmless = without_source(error) if "{{" in literal else error
        raise harmless.within(f"expanding env failed: {what}") from None


def _mount(mount: Mount, values: Struct) -> Mount:
    problem = "expanding mounts failed"

    def expand_one(what: str, text: str) -> str:
        return _expand_string(text, values, problem, f"expanding mount {what} {go_quote(text)}")

    def expand_each(what: str, texts: Labels) -> dict[str, str]:
        return {
            key: _entry(key, texts[key], values, f"{problem}: expanding {what}") for key in texts
        }

    volume = mount.volume
    if volume is not None:
        volume = attrs.evolve(
            volume,
            labels=expand_each("volume labels", volume.labels),
            driver_options=expand_each("volume driver config", volume.driver_options),
        )
    source, target = expand_one("source", mount.source), expand_one("target", mount.target)
    return attrs.evolve(mount, source=source, target=target, volume=volume)


def _entry(key: str, text: str, values: Struct, problem: str) -> str:
    try:
        return expand(text, values)
    except TemplateError as error:
        masked = mask_passwords(text, text)
        what = f"{problem}: expanding map entry {go_quote(key)}={go_quote(masked)}"
        raise (error if masked == text else without_source(error)).within(what) from None


# -- payloads


def check_payload(data: bytes, driver: str) -> None:
    """Raise :class:`TemplateError` if the payload is a malformed template.

    An unknown driver is accepted here: as in Docker, the tasks that use the payload are rejected
    instead.
    """
    if driver == DRIVER:
        check(text_from(data), functions=PAYLOAD_FUNCTIONS)


def expand_payload(
    data: bytes,
    driver: str,
    values: Struct,
    *,
    secrets: Mapping[str, bytes],
    configs: Mapping[str, bytes],
    env: Mapping[str, str],
) -> bytes:
    """Expand the payload of a templated config or secret for one task.

    ``secrets`` and ``configs`` are the task's payloads, by the target of their file. Raises
    :class:`TemplateError`, also for any driver but ``golang``.
    """
    if driver != DRIVER:
        raise TemplateError(
            "unrecognized template type", hint="the template driver must be golang, or none"
        )

    text = text_from(data)

    def payload(kind: str, known: Mapping[str, bytes]) -> Lookup:
        def find(target: str) -> str:
            if target not in known:
                # A target that the template has computed may be the value of a secret.
                is_literal = go_quote(target) in text or f"`{target}`" in text
                raise TemplateFailure(f"{kind} target {target if is_literal else '…'} not found")
            return text_from(known[target])

        return find

    functions: dict[str, Lookup] = {
        "secret": payload("secret", secrets),
        "config": payload("config", configs),
        "env": lambda name: env.get(name, ""),
    }
    return octets(expand_with_secrets(text, values, functions))


def without_source(error: TemplateError) -> TemplateError:
    """Return an error for a template that is a secret itself, which Go's messages would quote."""
    if not error.line:
        return error
    missing, line, column = _MISSING_TARGET.search(error.message), error.line, error.column
    problem = (
        missing[1] if missing else "invalid action, which is not quoted since it may be secret"
    )
    return TemplateError(f"template: {NAME}:{line}:{column}: {problem}", line=line, column=column)


def check_payload_of(kind: str, data: bytes, driver: str) -> None:
    """Like :func:`check_payload`, but without quoting a payload of the ``kind`` ``"secret"``."""
    try:
        check_payload(data, driver)
    except TemplateError as error:
        raise (without_source(error) if kind == "secret" else error) from None
