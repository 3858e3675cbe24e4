"""Formats the results of a job, which are bytes or Python values, for a terminal and as JSON."""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from typing import Any

from pyswarm.model.custom_objects.converters import to_data
from pyswarm.model.custom_objects.round_trip import ConversionError
from pyswarm.model.custom_objects.type_tags import split_tags


def result_lines(index: int, result: object) -> list[str]:
    """Return a text as its lines, and any other value in Python's notation, after the index."""
    result = _decoded(result)
    lines = result.splitlines() if isinstance(result, str) else [repr(result)]
    return [f"{index}: {line}" for line in lines or [""]]


def result_row(index: int, result: object) -> dict[str, object]:
    """Return JSON data. If JSON cannot express the result, ``encoding`` names its notation."""
    result = _decoded(result)
    if isinstance(result, bytes):
        return {"index": index, "result": base64.b64encode(result).decode(), "encoding": "base64"}
    try:
        data = split_tags(to_data(result, Any, "json"))[0]
        json.dumps(data, allow_nan=False)
    except ConversionError, ValueError:
        return {"index": index, "result": repr(result), "encoding": "python"}
    return {"index": index, "result": data}


def _decoded(result: object) -> object:
    with suppress(UnicodeDecodeError):
        return result.decode() if isinstance(result, bytes) else result
    return result
