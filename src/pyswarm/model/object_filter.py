"""Which of an application's objects a list, watch or cache selects.

The manager applies a filter, so that it reads and sends only what is selected. The client applies
it again, because a manager of an earlier release sends the whole kind.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Any

import attrs

from pyswarm._base.arguments import as_tuple, check_count
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.labels import FrozenDict, LabelFilter, Labels, label_matcher, no_labels
from pyswarm.model.objects import Resource

FILTERS_FORMAT = 7  # the first format whose servers accept an `ObjectFilter`


def _check_string(_: object, field: attrs.Attribute[Any], value: object) -> None:
    if not isinstance(value, str) and value is not field.default:
        raise InvalidArgument(f"{field.name} must be a string, not {shown(value)}")


def _check_limit(_: object, field: attrs.Attribute[Any], value: object) -> None:
    if value is not None:
        check_count("limit", value, hint="leave it out to get all objects")


def _check_labels(_: object, field: attrs.Attribute[Any], value: LabelFilter) -> None:
    label_matcher(value)


def _as_strings(labels: Labels) -> Labels:
    return FrozenDict((str(key), str(value)) for key, value in labels.items())


@attrs.frozen(slots=False)
class ObjectFilter:
    """Conditions that an object must all meet, and the page of a list. Names ignore case."""

    name: str | None = attrs.field(default=None, validator=_check_string)
    prefix: str = attrs.field(default="", validator=_check_string)
    any_label: tuple[str, ...] = attrs.field(default=(), validator=_check_labels)
    """Alternatives, each ``KEY`` or ``KEY=VALUE``."""
    all_labels: Labels = attrs.field(default=no_labels, converter=_as_strings)
    after: str | None = attrs.field(default=None, validator=_check_string)
    limit: int | None = attrs.field(default=None, validator=_check_limit)

    @classmethod
    def of(cls, label: LabelFilter, **fields: Any) -> ObjectFilter:
        """Return the filter for the arguments of a method. Raises ``InvalidArgument``."""
        if isinstance(label, Mapping):
            return cls(all_labels=label, **fields)
        return cls(any_label=as_tuple(label), **fields)

    @property
    def is_paged(self) -> bool:
        """Whether the result is in order of names."""
        return self.limit is not None or self.after is not None

    @cached_property
    def prefixes(self) -> tuple[str, ...]:
        """The prefix in lower case. A Greek sigma at its end has two forms, since the lower case of
        that letter depends on whether the word ends there."""
        return tuple(dict.fromkeys((self.prefix.lower(), f"{self.prefix}a".lower()[:-1])))

    @cached_property
    def alternatives(self) -> dict[str, dict[str, None]]:
        """The accepted values of each key in ``any_label``. An empty string accepts any value."""
        values: dict[str, dict[str, None]] = {}
        for key, _, value in (label.partition("=") for label in self.any_label):
            values.setdefault(key, {})[value] = None
        return values

    @property
    def coarse_labels(self) -> list[str]:
        """Alternatives that select at least these objects, for a server of an earlier release."""
        pairs = [f"{key}={value}" for key, value in self.all_labels.items() if "=" not in key]
        return [*self.any_label] or pairs[:1]

    def matches(self, resource: Resource) -> bool:
        """Return whether an object meets every condition."""
        if self.name is not None or self.prefix or self.after:
            name = _lower_name(resource)
            if self.name is not None and name != self.name.lower():
                return False
            if not name.startswith(self.prefixes) or name <= (self.after or "").lower():
                return False
        labels = resource.spec.labels
        if self.all_labels and not self.all_labels.items() <= labels.items():
            return False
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
        return sorted(matching, key=_lower_name)[: self.limit] if self.is_paged else matching


EVERYTHING = ObjectFilter()


def _lower_name(resource: Resource) -> str:
    return resource.spec.name.partition("/")[2].lower()
