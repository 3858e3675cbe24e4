"""Checks a stack against the rules of a swarm, and reports the file and line of each violation.

The rules themselves belong to the swarm and are passed as an argument. The docker CLI accepts files
that break them and lets the swarm refuse, so ``load_stack`` applies them only if the caller passes
them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import attrs

from pyswarm._base.document import SequenceNode
from pyswarm._base.exports import exported_by
from pyswarm.compose.entry import Diagnostics, Entry
from pyswarm.compose.specs import Origin
from pyswarm.compose.stack import Kind, Stack
from pyswarm.errors import InvalidArgument
from pyswarm.model.specs import ConfigSpec, SecretSpec, ServiceSpec
from pyswarm.model.states import PublishMode

CONSTRAINTS = ("deploy", "placement", "constraints")
KEYS: dict[str, tuple[str, ...]] = {
    "resources": ("deploy", "resources"),
    "restart": ("deploy", "restart_policy"),
    "secrets": ("secrets",),
    "configs": ("configs",),
    "privileges": ("credential_spec",),
    "image": ("image",),
    "mounts": ("volumes",),
    "healthcheck": ("healthcheck",),
    "dns": ("dns",),
    "update": ("deploy", "update_config"),
    "rollback": ("deploy", "rollback_config"),
    "ports": ("ports",),
    "labels": ("deploy", "labels"),
}
"""Maps each part of a service spec that a rule can report to its key path in the stack file."""


@exported_by("pyswarm.compose")
@attrs.frozen
class Rules:
    """The swarm's validation functions. ``constraint`` validates a placement constraint, and
    ``payload`` a secret or config; both raise ``InvalidArgument``. ``service`` returns a pair (part
    of the spec, error) for each rule that a spec breaks."""

    constraint: Callable[[str], object]
    service: Callable[[ServiceSpec], Iterable[tuple[str, InvalidArgument]]]
    payload: Callable[[Kind, SecretSpec | ConfigSpec, bytes | None], object]


def check_stack(stack: Stack, rules: Rules) -> None:
    """Check a stack that was loaded without ``rules``. Raises all violations as one error."""
    diagnostics = Diagnostics({})
    origins = {
        name: Origin((entry,))
        for (kind, name), entry in stack.places.items()
        if kind == "service" and isinstance(entry, Entry)
    }
    for error in violations(stack, rules, origins):
        diagnostics.mistake(error)
    diagnostics.check(stack.files)


def violations(
    stack: Stack, rules: Rules, origins: Mapping[str, Origin]
) -> Iterator[InvalidArgument]:
    """Yield an error, with its location, for each violation of ``rules``. ``origins`` has the
    locations of services by full name; a service that is not in it is not checked."""
    published: dict[tuple[object, int], str] = {}
    for name, spec in stack.services.items():
        if name not in origins:
            continue
        origin = origins[name]
        yield from constraint_errors(spec.task.placement.constraints, origin, rules)
        for part, error in rules.service(spec):
            yield _with_location(origin.find(*KEYS.get(part, ())), error)
        for port in spec.endpoint.ports if spec.endpoint is not None else ():
            if not port.published_port or port.publish_mode is not PublishMode.INGRESS:
                continue
            key = (port.protocol, port.published_port)
            if published.setdefault(key, name) != name:
                problem = f"port {port.published_port} is published by {published[key]} already"
                yield origin.find("ports").refuse(problem)
    yield from _payload_errors(stack, "secret", stack.secrets, stack.secret_data, rules)
    yield from _payload_errors(stack, "config", stack.configs, stack.config_data, rules)


def _payload_errors(
    stack: Stack, kind: Kind, specs: Mapping[str, Any], data: Mapping[str, bytes], rules: Rules
) -> Iterator[InvalidArgument]:
    for name, spec in specs.items():
        entry = stack.places.get((kind, name))
        try:
            rules.payload(kind, spec, data.get(name))
        except InvalidArgument as error:
            if entry is not None:
                yield _with_location(entry, error)


def constraint_errors(
    texts: Iterable[str], origin: Origin, rules: Rules
) -> Iterator[InvalidArgument]:
    """Yield the errors of a service's malformed constraints."""
    for text in texts:
        try:
            rules.constraint(text)
        except InvalidArgument as error:
            yield _with_location(_item(origin, text), error)


def _item(origin: Origin, text: str) -> Entry:
    """Return the entry of the constraint with this text, from whichever file defines it."""
    for entry in reversed(origin.entries):
        constraints_entry = Origin((entry,)).find(*CONSTRAINTS)
        for item in (
            constraints_entry.entries() if constraints_entry.value.__class__ is SequenceNode else ()
        ):
            if str(item.value) == text:
                return item
    return origin.find(*CONSTRAINTS)


def _with_location(entry: Any, error: InvalidArgument) -> InvalidArgument:
    """Return the error with the location of ``entry``, and with the hint's last line, which says
    what to do."""
    located: InvalidArgument = entry.refuse(error.message, error.hint.rpartition("\n")[2])
    return located
