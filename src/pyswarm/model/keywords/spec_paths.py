"""Reads and replaces the fields of a nested spec by their paths.

A path is a tuple of field names, such as ``("task", "container", "image")``. Its last element may
also be the key of a label. Optional parts of a spec are created when a path leads into them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.specs import DNSConfig, EndpointSpec

T = TypeVar("T")
Path = tuple[str, ...]

_EMPTY_PARTS = {"endpoint": EndpointSpec(), "dns": DNSConfig()}
"""The optional parts that a path may lead into, with the value that they start from."""


def value_at(spec: object, path: Path) -> Any:
    """Return the value at ``path``, or None if a part on the way is not set."""
    for name in path:
        if spec is None:
            break
        spec = getattr(spec, name)
    return spec


def with_values(spec: T, values: Mapping[Path, object]) -> T:
    """Return a copy of ``spec`` with new values at these paths; None removes a label.

    Each part is rebuilt once, however many of its fields change, and its class checks the values.
    """
    fields: dict[str, Any] = {}
    nested: dict[str, dict[Path, object]] = {}
    for path, content in values.items():
        if len(path) == 1:
            fields[path[0]] = content
        else:
            nested.setdefault(path[0], {})[path[1:]] = content
    for name, inner in nested.items():
        part = fields[name] if name in fields else getattr(spec, name)
        fields[name] = with_values(_empty(name) if part is None else part, inner)
    whole: Any = spec
    if isinstance(spec, Mapping):
        whole = {key: content for key, content in spec.items() if key not in fields}
        whole |= {key: content for key, content in fields.items() if content is not None}
    elif fields:
        whole = attrs.evolve(whole, **fields)
    result: T = whole
    return result


def without_empty_part(spec: T, path: Path) -> T:
    """Return ``spec`` without the optional part at ``path``, if nothing is set in that part."""
    if path and path[-1] in _EMPTY_PARTS and value_at(spec, path) == _EMPTY_PARTS[path[-1]]:
        return with_values(spec, {path: None})
    return spec


def _empty(name: str) -> object:
    if name not in _EMPTY_PARTS:
        raise InvalidArgument(f"the service has no {name} to change")
    return _EMPTY_PARTS[name]
