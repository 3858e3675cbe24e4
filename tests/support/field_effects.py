"""Helps to show that a field has an effect, by comparing two tasks that differ only in it."""

import attrs

from pyswarm.executors import Support
from pyswarm.model import TaskSpec

STAND_INS = {"image": "host", "target": "/other"}  # for the fields that have no default


def supported_fields(table) -> set[str]:
    return {name for name, level in table.items() if level in (Support.SUPPORTED, Support.AS_ROOT)}


def without(spec: TaskSpec, name: str) -> TaskSpec:
    """Return the spec with the default in the field of this dotted name."""
    path = name if name.startswith("resources.") else f"container.{name}"
    return _reset(spec, *path.split("."))


def _reset(value, name, *rest):
    if isinstance(value, tuple):
        return tuple(_reset(item, name, *rest) for item in value)
    if rest:
        return attrs.evolve(value, **{name: _reset(getattr(value, name), *rest)})
    default = attrs.fields_dict(type(value))[name].default
    return attrs.evolve(value, **{name: STAND_INS.get(name, default)})
