"""Makes some managers of a stepped cluster report an earlier storage format."""

from __future__ import annotations

from collections.abc import Iterator

import attrs
import pytest

from pyswarm.model import NodeDescription, Task, service_spec
from pyswarm.model.encoding import formats
from pyswarm.model.encoding.formats import FORMAT
from support import stepped_cluster
from support.stepped_cluster import SteppedCluster

SPEC = service_spec("web", image="host", stop_signal="SIGINT")


class Versions:
    """Tracks the hosts that report an earlier format."""

    def __init__(self, old_format: int = FORMAT - 1) -> None:
        self.old_format = old_format
        self.old: set[str] = set()

    def describe(self, name: str) -> NodeDescription:
        labels = {formats.FORMAT_LABEL: str(self.old_format)} if name in self.old else {}
        return attrs.evolve(plain_description(name), engine_labels=labels)


plain_description = stepped_cluster.description


@pytest.fixture
def versions(monkeypatch: pytest.MonkeyPatch) -> Iterator[Versions]:
    """A world in which ``stop_signal`` came with this version."""
    made = Versions()
    monkeypatch.setattr(stepped_cluster, "description", made.describe)
    monkeypatch.setattr(
        formats, "_since", lambda field: FORMAT if field.name == "stop_signal" else 1
    )
    for cached in (formats._newer_fields, formats._nested_fields):
        cached.cache_clear()
    yield made
    for cached in (formats._newer_fields, formats._nested_fields):
        cached.cache_clear()


def signals(cluster: SteppedCluster) -> set[str]:
    tasks: list[Task] = [task for one in cluster.managers() for task in one.store.all("task")]
    return {task.spec.container.stop_signal for task in tasks if task.spec.container}


def found_swarms_in(monkeypatch: pytest.MonkeyPatch, format: int) -> None:
    """Let new swarms begin in an earlier format, and stay there until a request needs more."""
    monkeypatch.setattr("pyswarm._runtime.bootstrap.FORMAT", format)
