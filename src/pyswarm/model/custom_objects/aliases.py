"""The keys under which the fields of a Pydantic model are stored."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any

from pyswarm.model.custom_objects.round_trip import is_model


@lru_cache(maxsize=4096)
def model_keys(cls: Any) -> dict[str, tuple[str, ...]]:
    """Return the keys that a model reads for each of its fields, with the preferred key first.

    An alias is usually the field's former name. It is preferred because earlier versions of the
    class read that key. An alias that differs from the name only in case or punctuation is not
    preferred.
    """

    def spelling(name: str) -> str:
        return re.sub(r"[\W_]", "", name).lower()

    if not cls.model_config.get("validate_by_alias", True):
        return {}
    keys = {}
    for name, field in cls.model_fields.items():
        choices = getattr(field.validation_alias, "choices", [field.validation_alias])
        aliases = [one for one in choices if type(one) is str and one not in cls.model_fields]
        former = [alias for alias in aliases if spelling(alias) != spelling(name)]
        keys[name] = tuple(dict.fromkeys([*former[-1:], name, *aliases]))
    return keys


def field_name(cls: Any, key: str) -> str:
    """Return the name of the field that is stored under ``key``."""
    keys = model_keys(cls) if is_model(cls) else {}
    return key if key in keys else next((name for name in keys if key in keys[name]), key)
