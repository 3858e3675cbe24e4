"""Describes the differences between two specs as text, such as ``image nginx:1.24 → nginx:1.25``.

A field is named by its path in the spec, without the parts that add nothing (``task``,
``container``). Lists and mappings are compared entry by entry. For fields that are hidden in
``repr``, the text says only that they changed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from itertools import filterfalse
from typing import Any

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.model.settings.code import code_digest, is_part
from pyswarm.model.settings.env_secrets import variable_of
from pyswarm.model.settings.references import reference_parts
from pyswarm.model.specs import (
    ConfigReference,
    Mount,
    NetworkAttachmentConfig,
    PortConfig,
    SecretReference,
)

OMITTED = ("task", "container", "mode", "endpoint", "resources")
"""Parts of a path that are left out, because the field's name says enough."""

ORDERED_FIELDS = ("command", "args", "test")  # lists whose order matters; they are shown whole


@exported_by("pyswarm")
@attrs.frozen
class Difference:
    """A change of one field, or of one entry of a list or mapping."""

    field: str
    """The field's name."""
    old: str = ""
    """The old value, or ``""`` if there was none."""
    new: str = ""
    """The new value, or ``""`` if there is none."""

    def __str__(self) -> str:
        if self.old and self.new:
            return f"{self.field} {self.old} → {self.new}"
        return f"{self.field} +{self.new}" if self.new else f"{self.field} -{self.old}"


def differences(old: Any, new: Any, path: str = "") -> Iterator[Difference]:
    """Yield the differences between two values. If only one of them has an optional part, that part
    is compared with its defaults."""
    if old == new:
        return
    old, new = _or_defaults(old, type(new)), _or_defaults(new, type(old))
    if type(old) is not type(new) or not attrs.has(type(new)):
        yield from _content(path, old, new)
        return
    for field in attrs.fields(type(new)):
        before, after = getattr(old, field.name), getattr(new, field.name)
        key = getattr(field, "eq_key", None) or (lambda content: content)
        if key(before) == key(after) or field.name == "given":
            continue
        is_omitted = field.name in OMITTED and attrs.has(type(after))
        name = path if is_omitted else f"{path}.{field.name}".lstrip(".")
        if not field.repr:
            yield Difference(name, "(hidden)", "(changed)")
        elif is_omitted and type(before) is not type(after) and before and after:
            yield Difference(field.name, type(before).__name__, type(after).__name__)
        else:
            yield from differences(before, after, name)


def _or_defaults(value: Any, cls: type) -> Any:
    """Return ``value``, or the defaults of class ``cls`` if it is None."""
    if value is not None or not attrs.has(cls):
        return value
    has_all_defaults = all(field.default is not attrs.NOTHING for field in attrs.fields(cls))
    return cls() if has_all_defaults else None


def _content(path: str, old: Any, new: Any) -> Iterator[Difference]:
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        yield from _entries(path, dict(old), dict(new))
    elif isinstance(old, tuple) and isinstance(new, tuple):
        if path.rpartition(".")[2] in ORDERED_FIELDS:
            yield Difference(
                path, " ".join(map(format_value, old)), " ".join(map(format_value, new))
            )
        elif path == "env":
            yield from _entries(path, _variables(old), _variables(new))
        elif path == "configs":
            if code_digest(old) != code_digest(new):
                yield Difference("code", code_digest(old), code_digest(new))
            yield from _keyed(path, *(tuple(filterfalse(is_part, refs)) for refs in (old, new)))
        elif any(type(item) in KEYS for item in (*old, *new)):
            yield from _keyed(path, old, new)
        else:
            yield from _items(path, [*map(format_value, old)], [*map(format_value, new)])
    else:
        yield Difference(path, format_value(old), format_value(new))


def _variables(env: tuple[str, ...]) -> dict[str, str]:
    return {name: value for name, _, value in (entry.partition("=") for entry in env)}


def _entries(path: str, old: dict[str, str], new: dict[str, str]) -> Iterator[Difference]:
    """Compare entries by key: ``env DEBUG 0 → 1``, ``env +DEBUG=1``."""
    for key in dict.fromkeys([*old, *new]):
        if key not in new:
            yield Difference(path, old=f"{key}={old[key]}")
        elif key not in old:
            yield Difference(path, new=f"{key}={new[key]}")
        elif old[key] != new[key]:
            yield Difference(f"{path} {key}", old[key] or '""', new[key] or '""')


KEYS: dict[type, Callable[[Any], Any]] = {
    PortConfig: lambda port: (port.target_port, port.protocol),
    Mount: lambda mount: mount.target,
    SecretReference: lambda secret: reference_parts(secret).file,
    ConfigReference: lambda config: config.target or config.config_name,
    NetworkAttachmentConfig: lambda network: network.target,
}
"""The key by which entries of two lists are matched."""


def _keyed(path: str, old: tuple[Any, ...], new: tuple[Any, ...]) -> Iterator[Difference]:
    before = {KEYS[type(entry)](entry): entry for entry in old}
    after = {KEYS[type(entry)](entry): entry for entry in new}
    for key in dict.fromkeys([*before, *after]):
        old_text = format_value(before[key]) if key in before else ""
        new_text = format_value(after[key]) if key in after else ""
        if key in before and key in after and old_text == new_text:
            yield from differences(before[key], after[key], f"{path} {new_text}")
        else:
            yield Difference(path, old_text, new_text)


def _items(path: str, old: list[str], new: list[str]) -> Iterator[Difference]:
    """Compare entries without keys. If only their order changed, both lists are shown whole."""
    removed, added = Counter(old) - Counter(new), Counter(new) - Counter(old)
    if not removed and not added:
        yield Difference(path, ", ".join(old), ", ".join(new))
    for entry in removed.elements():
        yield Difference(path, old=entry)
    for entry in added.elements():
        yield Difference(path, new=entry)


def format_value(value: Any) -> str:
    """Format a value as users write it."""
    if value is None:
        return "none"
    if isinstance(value, Enum):
        return str(value)
    if isinstance(value, PortConfig):
        ends = f"{value.published_port or '*'}:{value.target_port}/{value.protocol}"
        ends = f"127.0.0.1:{ends}" if value.is_loopback else ends
        return ends if str(value.publish_mode) == "ingress" else f"{ends} ({value.publish_mode})"
    if isinstance(value, Mount):
        return f"{value.source}:{value.target}{':ro' if value.read_only else ''}"
    if isinstance(value, SecretReference) and (variable := variable_of(value)):
        return f"{value.secret_name} as ${variable}"
    if isinstance(value, (SecretReference, ConfigReference)):
        return f"{reference_parts(value).name} as {value.target or reference_parts(value).name}"
    if isinstance(value, NetworkAttachmentConfig):
        return value.target
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)
