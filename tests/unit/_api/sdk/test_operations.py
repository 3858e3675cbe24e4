"""Every async method of the public API declares how it is called."""

from __future__ import annotations

import inspect
import typing
from enum import Enum

import attrs

from pyswarm import Cluster, Daemon, LocalSwarm, Status
from pyswarm._api.control.wire_classes import MODEL
from pyswarm._api.sdk.operations import ApiObject, operation_of, remote_methods
from pyswarm._base.document import Place
from pyswarm._core.store import Change
from support.wire_classes import all_targets, value_classes

LIFECYCLE = {"start", "aclose"}
SENT_IN_PARTS = (Change, Place)
NAMES = {*MODEL.values(), *value_classes().values()}
PUBLIC = {cls.__name__: cls for cls in NAMES}  # for names that only type checkers import


def api_classes() -> list[type]:
    classes: list[type] = [ApiObject]
    for cls in classes:
        classes += cls.__subclasses__()
    assert {Cluster, Daemon, LocalSwarm} <= set(classes)
    return [cls for cls in classes if cls.__module__.startswith("pyswarm")]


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
    assert not undeclared, (
        "add @reads, @writes, @streams or @local from pyswarm._api.sdk.operations"
    )


def test_a_class_with_remote_methods_has_a_name_on_the_socket() -> None:
    unnamed = [
        cls.__name__
        for cls in api_classes()
        if remote_methods(cls) and not cls.__subclasses__()
        if not issubclass(cls, tuple(all_targets().values()))
    ]
    assert not unnamed, 'declare it as `class Things(Collection[Thing], target="things")`'


def classes_in(hint: object, module: dict[str, object], found: dict[type, None]) -> None:
    """Add the attrs classes and enumerations of an annotation, and those of their fields."""
    if isinstance(hint, str):
        hint = eval(hint, {**PUBLIC, **module})
    if isinstance(hint, type) and (attrs.has(hint) or issubclass(hint, Enum)) and hint not in found:
        found[hint] = None
        if attrs.has(hint) and hint not in MODEL.values():  # the model has a codec of its own
            for field in attrs.fields(hint):
                classes_in(field.type, hint.__init__.__globals__, found)
    if typing.get_origin(hint) is not typing.Literal:
        for argument in typing.get_args(hint):
            if not isinstance(argument, str):  # an alias that refers to itself
                classes_in(argument, module, found)


def test_the_results_of_remote_methods_can_be_sent() -> None:
    found: dict[type, None] = {}
    for cls in all_targets().values():
        for operation in remote_methods(cls).values():
            function = operation.function
            classes_in(function.__annotations__["return"], function.__globals__, found)
    assert Status in found
    missing = [cls.__name__ for cls in found if cls not in NAMES and cls not in SENT_IN_PARTS]
    assert not missing, "add them to pyswarm/_api/control/wire_classes.py"
