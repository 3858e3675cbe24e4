"""Every field of a service's spec survives the Engine API, or is refused.

``docker service scale`` reads a spec as JSON and sends it back, which resets a field that the
conversion does not know. The cases come from the classes, so a new field fails here until it is
mapped to Docker's field, carried as a label, or refused.
"""

import json
from enum import Enum
from types import NoneType, UnionType
from typing import Union, get_args, get_origin, get_type_hints

import attrs
import pytest

from pyswarm._core.docker_api.client.calls import _check_settings
from pyswarm._core.docker_api.convert import GoStruct, service_spec_of, show_service_spec
from pyswarm._core.docker_api.convert.shapes import SERVICE_SPEC
from pyswarm._core.docker_api.convert.tasks import PLACEMENT
from pyswarm._core.docker_api.rendering import fragment
from pyswarm.errors import InvalidArgument, Unimplemented
from pyswarm.model import ContainerSpec, Labels, Limits, ResourceRequirements, ServiceSpec, TaskSpec

SAMPLES = {str: "x", bytes: b"x", int: 7, float: 0.5, bool: True, Labels: {"key": "value"}}

FIELD_SAMPLES = {
    "task.container.isolation": "process",
    "task.container.mounts.bind.propagation": "shared",
    "task.container.mounts.tmpfs.options": '[["noexec"]]',
    "task.given": (PLACEMENT,),
}
"""Values for the fields that do not accept the sample of their type."""

BASES = {
    TaskSpec: TaskSpec(ContainerSpec("image")),
    ResourceRequirements: ResourceRequirements(Limits(memory_bytes=1)),
}
"""Valid instances of the classes for which the required fields are not enough."""

REFUSED = ("task.generic.", "task.container.mounts.type=image")

NOT_SHOWN = {
    "task.container.registry_auth": "It is secret, so an update copies it from the stored spec.",
    "task.attachment.container_id": "Only the attachment of a plain container has it.",
    "task.networks.addresses": "Only the attachment of a plain container uses it.",
    "task.resources.reservations.generic.numbered": "The scheduler sets it, and only for tasks.",
    "task.resource_references.resource_id": "It has no effect, and dockerd drops it too.",
    "task.resource_references.resource_type": "It has no effect, and dockerd drops it too.",
}


def base_of(cls):
    if cls in SAMPLES or cls in BASES:
        return (SAMPLES | BASES)[cls]
    hints = get_type_hints(cls)
    required = [field.name for field in attrs.fields(cls) if field.default is attrs.NOTHING]
    return cls(**{name: base_of(hints[name]) for name in required})


def variants(hint, path):
    """Yield the path of each field below ``hint``, with a value in which that field is set."""
    if path in FIELD_SAMPLES:
        yield path, FIELD_SAMPLES[path]
    elif hint is bool:
        yield from ((f"{path}={value}", value) for value in (False, True))
    elif hint in SAMPLES:
        yield path, SAMPLES[hint]
    elif get_origin(hint) is tuple:
        yield from ((name, (item,)) for name, item in variants(get_args(hint)[0], path))
    elif get_origin(hint) in (Union, UnionType):
        for option in get_args(hint):
            yield from () if option is NoneType else variants(option, path)
    elif issubclass(hint, Enum):
        yield from ((f"{path}={member.value}", member) for member in hint)
    else:
        hints = get_type_hints(hint)
        for field in attrs.fields(hint):
            for name, value in variants(hints[field.name], f"{path}.{field.name}".lstrip(".")):
                yield name, attrs.evolve(base_of(hint), **{field.name: value})


def sent_back(spec):
    body = json.loads(fragment(show_service_spec(spec)))
    return service_spec_of(GoStruct(SERVICE_SPEC.convert(body, "")))


def value_at(value, path):
    for name in path.partition("=")[0].split("."):
        value = getattr(value[0] if value and isinstance(value, tuple) else value, name, None)
    return value


def test_every_field_is_mapped_carried_or_refused():
    lost = set()
    for path, spec in variants(ServiceSpec, ""):
        if path.startswith(REFUSED):
            with pytest.raises(InvalidArgument):
                sent_back(spec)
        elif value_at(sent_back(spec), path) != value_at(spec, path):
            lost.add(path)
    assert lost == set(NOT_SHOWN), "see 'Add a spec field' in src/pyswarm/model/README.md"


CARRIED = {
    path: spec
    for path, spec in variants(ServiceSpec, "")
    if show_service_spec(spec).get("Labels", {}) != spec.labels
}


@pytest.mark.parametrize("path", CARRIED)
def test_a_docker_swarm_refuses_a_field_that_it_would_store_as_a_mere_label(path):
    with pytest.raises(Unimplemented):
        _check_settings(CARRIED[path])
