"""Merges a change into an engine's JSON, so that fields that are not known here survive.

Docker replaces a whole spec with each update. A client that writes back only the fields it knows
deletes the fields that newer engines and other clients have set. So only the difference between the
old and the new spec is applied, to the engine's JSON of the old spec.
"""

from typing import Any

IDENTITY_FIELDS = ("Target", "SecretID", "ConfigID", "TargetPort", "Subnet", "Name", "Kind")
"""Fields that identify an item in a list; the first one that an item has counts."""


def merge_change(original: Any, old: Any, new: Any) -> Any:
    """Apply the changes from ``old`` to ``new`` to ``original``; all three have the same shape."""
    if old == new:
        return original
    if isinstance(original, dict) and isinstance(old, dict) and isinstance(new, dict):
        result = {key: value for key, value in original.items() if key in new or key not in old}
        for key, value in new.items():
            if key not in old or old[key] != value:
                result[key] = merge_change(original.get(key), old.get(key), value)
        return result
    if isinstance(original, list) and isinstance(old, list) and isinstance(new, list):
        return [_merge_item(original, old, item) for item in new]
    return new


def _merge_item(original: list[Any], old: list[Any], new: Any) -> Any:
    """Return one item of a list, merged into its former JSON, wherever that was in the list."""
    if len(original) != len(old) or not isinstance(new, dict):
        return new
    for original_item, old_item in zip(original, old, strict=True):
        if old_item == new:
            return original_item
    for original_item, old_item in zip(original, old, strict=True):
        if _identity(old_item) == _identity(new) is not None:
            return merge_change(original_item, old_item, new)
    return new


def _identity(item: Any) -> tuple[str, Any] | None:
    if not isinstance(item, dict):
        return None
    return next(((name, item[name]) for name in IDENTITY_FIELDS if item.get(name)), None)
