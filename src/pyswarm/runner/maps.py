"""Encodes the items of ``cluster.map``, and passes a task's item to the mapped function."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from inspect import Parameter, Signature
from typing import TYPE_CHECKING, Any

from pyswarm.model.custom_objects.type_hints import signature_of
from pyswarm.model.settings.functions import ITEMS_FILE
from pyswarm.model.settings.references import SECRETS_ROOT
from pyswarm.runner.packing import pack, unpack
from pyswarm.runner.values import Function, pack_by, signatures_of, unpack_by

if TYPE_CHECKING:
    from pyswarm._core.agent.executor import TaskContext


def pack_items(function: Function, items: Iterable[object]) -> bytes:
    """Encode each item as the arguments of one call. Raises ``TypeError``."""
    signatures, packed = _item_signatures(function), []
    for index, item in enumerate(items):
        try:
            packed.append(pack(pack_by(signatures, (item,), {})))
        except (TypeError, ValueError) as error:
            raise TypeError(f"item {index}: {error}") from None
    return pack(packed)


def call_with_item(function: Callable[..., Any], task: TaskContext) -> Any:
    """Call a mapped function with the item at the task's index, and with ``task`` if it has a
    further parameter of that name."""
    packed = unpack(task.files[f"{SECRETS_ROOT}/{ITEMS_FILE}"].data)[task.task.slot]
    args, _ = unpack_by(_item_signatures(function), *unpack(packed))
    signature = signature_of(function)
    takes_task = signature is not None and "task" in [*signature.parameters][1:]
    return function(*args, task=task) if takes_task else function(*args)


def _item_signatures(function: Function) -> list[Signature]:
    def without_task(parameters: list[Parameter]) -> Signature:
        return Signature(parameters[:1] + [one for one in parameters[1:] if one.name != "task"])

    return [without_task([*one.parameters.values()]) for one in signatures_of(function)]
