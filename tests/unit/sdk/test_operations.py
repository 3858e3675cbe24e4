"""Every async method of the public API declares how it is called."""

from __future__ import annotations

import inspect

from pyswarm import Cluster, Daemon, LocalSwarm
from pyswarm.docker.swarm.methods import DockerVerbs
from pyswarm.sdk.operations import TARGETS, ApiObject, operation_of, remote_methods

LIFECYCLE = {"start", "aclose"}


def api_classes() -> list[type]:
    classes: list[type] = [ApiObject]
    for cls in classes:
        classes += cls.__subclasses__()
    assert {Cluster, Daemon, LocalSwarm} <= set(classes)
    return [cls for cls in (*classes, DockerVerbs) if cls.__module__.startswith("pyswarm")]


def test_every_async_method_and_stream_is_declared() -> None:
    undeclared = [
        f"{cls.__name__}.{name}"
        for cls in api_classes()
        for name, method in vars(cls).items()
        if inspect.isfunction(method) and not name.startswith("_") and name not in LIFECYCLE
        if inspect.iscoroutinefunction(inspect.unwrap(method))
        or "Stream[" in method.__annotations__.get("return", "")
        if operation_of(method) is None
    ]
    assert not undeclared, "add @reads, @writes, @streams or @local from pyswarm.sdk.operations"


def test_a_class_with_remote_methods_has_a_name_on_the_socket() -> None:
    unnamed = [
        cls.__name__
        for cls in api_classes()
        if remote_methods(cls) and not cls.__subclasses__() and cls is not DockerVerbs
        if not issubclass(cls, tuple(TARGETS.values()))
    ]
    assert not unnamed, 'declare it as `class Things(Collection[Thing], target="things")`'
