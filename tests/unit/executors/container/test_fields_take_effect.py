"""A field that the container executor supports reaches the engine."""

import attrs
import pytest

from pyswarm._core.agent import task_context
from pyswarm.executors.container.creation import create_body
from pyswarm.executors.container.field_support import FIELD_SUPPORT
from pyswarm.model import ContainerSpec, Limits, ResourceRequirements, Resources, Task, TaskSpec
from pyswarm.testing.fields import SAMPLES
from support.field_effects import supported_fields, without

# The executor pulls or writes these first. The tests with real engines show their effects.
PREPARED = {"image", "registry_auth", "secrets", "configs", "privileges.seccomp_profile"}
SCHEDULED = {"resources.reservations.nano_cpus", "resources.reservations.generic"}

RESOURCES = ResourceRequirements(
    Limits(nano_cpus=10**8, memory_bytes=2**26, pids=20),
    Resources(memory_bytes=2**25),
    swap_bytes=2**20,
    memory_swappiness=10,
)


def request_for(spec: TaskSpec) -> object:
    return create_body(task_context(Task("task", "service", spec), hostname="host"), "app", {})


@pytest.mark.parametrize("name", sorted(supported_fields(FIELD_SUPPORT) - PREPARED - SCHEDULED))
def test_a_supported_field_changes_the_request(name: str) -> None:
    if name.startswith("resources."):
        spec = TaskSpec(ContainerSpec("app"), resources=RESOURCES)
    else:
        spec = TaskSpec(attrs.evolve(ContainerSpec("app"), **SAMPLES[name]))
    assert request_for(spec) != request_for(without(spec, name))
