"""Decides whether an application's value can be shared between readers without copying it."""

from __future__ import annotations

import dataclasses
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import NoneType
from typing import Any
from uuid import UUID

import attrs

from pyswarm.model.custom_objects.round_trip import is_model

_SINGLE_VALUES = (
    *(NoneType, int, float, str, bytes, Decimal, UUID, PurePath),
    *(date, time, timedelta, Enum),
)


@attrs.frozen
class _Frozen:
    """All frozen attrs classes share the ``__setattr__`` of this one."""


def is_immutable(value: Any) -> bool:
    """Return whether neither ``value`` nor anything that it contains can be changed."""
    if isinstance(value, _SINGLE_VALUES):
        return True
    if isinstance(value, tuple | frozenset):
        return all(map(is_immutable, value))
    cls: Any = type(value)
    if is_model(cls):
        has_others = value.__pydantic_extra__ or value.__pydantic_private__
        is_frozen = cls.model_config.get("frozen", False) and not has_others
        names = list(cls.model_fields)
    elif attrs.has(type(value)):
        is_frozen = cls.__setattr__ is _Frozen.__setattr__
        names = [field.name for field in attrs.fields(cls)]
    elif dataclasses.is_dataclass(value):
        is_frozen = cls.__dataclass_params__.frozen
        names = [field.name for field in dataclasses.fields(value)]
    else:
        return False
    return bool(is_frozen) and all(is_immutable(getattr(value, name, None)) for name in names)
