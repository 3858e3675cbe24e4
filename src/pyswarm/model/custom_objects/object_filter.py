"""Which of an application's objects a list, watch or cache selects.

The manager applies a filter, so that it reads and sends only what is selected. The client applies
it again, because a manager skips a filter that is too costly for a caller with limited rights.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Any

import attrs

from pyswarm._base.arguments import as_tuple, check_count
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.custom_objects.object_names import key_of, name_key, name_of
from pyswarm.model.custom_objects.selectors import Requirement, parse_selector
from pyswarm.model.labels import (
    LabelFilter,
    Labels,
    checked_label_filter,
    label_matcher,
    no_labels,
    required_labels,
)
from pyswarm.model.objects import Resource


def _check_string(_: object, field: attrs.Attribute[Any], value: object) -> None:
    if not isinstance(value, str) and value is not field.default:
        raise InvalidArgument(f"{field.name} must be a string, not {shown(value)}")


def _check_limit(_: object, field: attrs.Attribute[Any], value: object) -> None:
    if value is not None:
        check_count("limit", value, hint="leave it out to get all objects")


def _check_labels(_: object, field: attrs.Attribute[Any], value: LabelFilter) -> None:
    label_matcher(value)


@attrs.frozen(weakref_slot=False)
class ObjectFilter:
    """Conditions that an object must all meet, and the page of a list."""

    name: str | None = attrs.field(default=None, validator=_check_string)
    prefix: str = attrs.field(default="", validator=_check_string)
    any_label: tuple[str, ...] = attrs.field(default=(), validator=_check_labels)
    """Alternatives, each ``KEY``, ``KEY=VALUE`` or a selector."""
    all_labels: Labels = attrs.field(default=no_labels, converter=required_labels)
    after: str | None = attrs.field(default=None, validator=_check_string)
    limit: int | None = attrs.field(default=None, validator=_check_limit)
    case_sensitive: bool | None = attrs.field(default=False, eq=False)
    """What the caller's class declares. It must agree with the kind. With None, ``name`` and
    ``prefix`` are exact, however the kind stores its names."""

    @classmethod
    def of(cls, label: LabelFilter | None, **fields: Any) -> ObjectFilter:
        """Return the filter for the arguments of a method. Raises ``InvalidArgument``."""
        if label is None or isinstance(label, Mapping):
            return cls(all_labels=label or no_labels, **fields)
        if not (where := cls(any_label=as_tuple(checked_label_filter(label)), **fields)).any_label:
            return attrs.evolve(where, name="")  # no object has this name
        # Kubernetes would select everything, which is dangerous if a variable is empty by mistake.
        if not "".join(where.any_label).strip(", "):
            raise InvalidArgument(
                "the label selector is empty", hint="leave it out to select objects with any labels"
            )
        return where

    def for_kind(self, case_sensitive: bool) -> ObjectFilter:
        """Return a filter whose keys fit the stored names of a kind with this rule."""
        return self if self.case_sensitive is not None else self._for_kinds[case_sensitive]

    @cached_property
    def _for_kinds(self) -> list[ObjectFilter]:
        return [attrs.evolve(self, case_sensitive=rule) for rule in (False, True)]

    @property
    def is_paged(self) -> bool:
        """Whether the result is in order of names."""
        return self.limit is not None or self.after is not None

    @property
    def has_labels(self) -> bool:
        """Whether it has a condition on labels."""
        return bool(self.any_label or self.all_labels)

    @cached_property
    def selectors(self) -> list[tuple[Requirement, ...]]:
        """The alternatives that are more than ``KEY`` or ``KEY=VALUE``."""
        return [*filter(None, map(parse_selector, self.any_label))]

    @cached_property
    def key(self) -> str | None:
        """The key of ``name``."""
        return self.name and name_key(self.name, bool(self.case_sensitive))

    @cached_property
    def after_key(self) -> str:
        """The key of ``after``."""
        return name_key(self.after or "", bool(self.case_sensitive))

    @cached_property
    def prefixes(self) -> tuple[str, ...]:
        """The keys of the prefix. A Greek sigma at its end has two forms, since the lower case of
        that letter depends on whether the word ends there."""
        if self.case_sensitive:
            return (name_key(self.prefix, True),)
        prefix = self.prefix.lstrip() or self.prefix  # a space at its end may be inside a name
        return tuple(dict.fromkeys((prefix.lower(), f"{prefix}a".lower()[:-1])))

    @cached_property
    def alternatives(self) -> dict[str, dict[str, None]]:
        """The accepted values of each key in ``any_label``. An empty string accepts any value."""
        values: dict[str, dict[str, None]] = {}
        for key, _, value in (label.partition("=") for label in self.any_label):
            values.setdefault(key, {})[value] = None
        return values

    def may_match(self, name: str) -> bool:
        """Return whether an object of this name may be selected, whatever its labels."""
        keys = self.for_kind(True)
        key = name_key(name, bool(keys.case_sensitive))
        return key.startswith(keys.prefixes) and keys.key in (None, key) and key > keys.after_key

    def matches(self, resource: Resource) -> bool:
        """Return whether an object meets every condition."""
        if self.name is not None or self.prefix or self.after:
            key, keys = key_of(resource.spec), self.for_kind(resource.spec.case_sensitive)
            if self.name is not None and key != keys.key:
                return False
            if not key.startswith(keys.prefixes) or key <= keys.after_key:
                return False
            if self.case_sensitive is None and not resource.spec.case_sensitive:
                name = name_of(resource.spec)
                if self.name not in (None, name) or not name.startswith(self.prefix):
                    return False
        labels = resource.spec.labels
        if self.all_labels and not self.all_labels.items() <= labels.items():
            return False
        for selector in self.selectors:
            if all(requirement.is_met_by(labels) for requirement in selector):
                return True
        # A credential chooses the number of alternatives, so they are not tested one by one.
        return not self.any_label or any(
            "" in self.alternatives[key] or labels[key] in self.alternatives[key]
            for key in labels.keys() & self.alternatives.keys()
        )

    def select(self, resources: list[Resource]) -> list[Resource]:
        """Return the matching objects, or their page."""
        if self == EVERYTHING:
            return resources
        matching = [*filter(self.matches, resources)]
        if self.is_paged:
            return sorted(matching, key=lambda resource: key_of(resource.spec))[: self.limit]
        return matching


EVERYTHING = ObjectFilter()
