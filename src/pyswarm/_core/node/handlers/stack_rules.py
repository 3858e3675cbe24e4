"""Adapts the swarm's validation rules for the loader of stack files.

The loader can then report all errors in a file before any request is sent.
"""

import re
from collections.abc import Iterator
from typing import Any

import attrs

from pyswarm.compose import Rules
from pyswarm.errors import InvalidArgument, TemplateError
from pyswarm.model import ContainerSpec, ServiceSpec
from pyswarm.model.rules.validate import spec_errors
from pyswarm.model.settings.references import reference_parts, with_id_and_name, with_references
from pyswarm.scheduler import Constraint
from pyswarm.secretstore.rules import check_name, check_payload_size
from pyswarm.templating import check as check_template
from pyswarm.templating.task import check_container, check_payload_of, without_source

_QUOTED_VALUE = re.compile(r'expanding env "([^=]*)=(?:[^"\\]|\\.)*"')


def _service_errors(spec: ServiceSpec) -> Iterator[tuple[str, InvalidArgument]]:
    """Yield the rules that the spec breaks. Names stand in for the ids of secrets and configs,
    which the spec does not have yet."""
    task = with_references(
        spec.task,
        lambda reference: with_id_and_name(
            reference, reference_parts(reference).name, reference_parts(reference).name
        ),
    )
    return spec_errors(attrs.evolve(spec, task=task), expand=_check_templates)


def _check_templates(container: ContainerSpec) -> ContainerSpec:
    """Like ``check_container``, but without quoting a variable's value. It often comes from an env
    file, and a generated password can contain ``{{``."""
    for name, _, value in (entry.partition("=") for entry in container.env):
        try:
            check_template(value)
        except TemplateError as error:
            hint = 'write {{"{{"}} for a literal {{'
            problem = f"expanding env {name} failed: {without_source(error).message}"
            raise InvalidArgument(problem, hint=hint) from None
    try:
        return check_container(container)
    except TemplateError as error:
        message = _QUOTED_VALUE.sub(r"expanding env \1", error.message)
        raise InvalidArgument(message, hint=error.hint) from None


def check_content(kind: Any, spec: Any, payload: bytes | None) -> None:
    """Raise ``InvalidArgument`` if a swarm would refuse this secret or config."""
    check_name(spec.name)
    if payload is not None:
        check_payload_size(kind, len(payload))
        check_payload_of(kind, payload, spec.templating)
    elif spec.driver is None:
        raise InvalidArgument(f"{kind} {spec.name} needs a payload, or a driver")


RULES = Rules(Constraint.parse, _service_errors, check_content)
