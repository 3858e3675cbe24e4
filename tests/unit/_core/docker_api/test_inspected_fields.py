"""``docker inspect`` of a process task shows the fields of its container spec."""

import attrs
import pytest

from pyswarm._core.docker_api.container_view import container_details
from pyswarm._core.docker_api.local import Container
from pyswarm.model import ContainerSpec, Limits, ResourceRequirements, Task, TaskSpec
from pyswarm.testing.fields import SAMPLES
from support.field_effects import without

NOT_SHOWN = {"registry_auth", "secrets", "configs", "stop_grace_period"}
VALUES = {
    "privileges": SAMPLES["privileges.no_new_privileges"],
    **SAMPLES,
    "isolation": {"isolation": "process"},  # its sample means the default
}


def inspected(spec: TaskSpec) -> object:
    return container_details(Container(task=Task("task", "service", spec), node_id="node"), {}, {})


@pytest.mark.parametrize("name", sorted(attrs.fields_dict(ContainerSpec).keys() - NOT_SHOWN))
def test_a_field_changes_what_inspect_shows(name: str) -> None:
    sample = next(fields for key, fields in VALUES.items() if key.partition(".")[0] == name)
    spec = TaskSpec(attrs.evolve(ContainerSpec("app"), **sample))
    assert inspected(spec) != inspected(without(spec, name))


@pytest.mark.parametrize(("swap", "shown"), [(None, 20), (0, 10), (5, 15), (-1, -1)])
def test_memory_swap_is_the_sum_of_both_limits(swap, shown):
    resources = ResourceRequirements(limits=Limits(memory_bytes=10), swap_bytes=swap)
    spec = TaskSpec(ContainerSpec("app"), resources=resources)
    assert inspected(spec)["HostConfig"]["MemorySwap"] == shown
