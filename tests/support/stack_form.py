"""The normal form of Engine API requests made from a stack file.

Two lists of requests with the same normal form are equivalent. ``normal`` takes what the docker CLI
sent, or what ``pyswarm stack config --requests`` prints, and drops irrelevant details: ids and
nulls, what is empty or the Engine's default (see ``KEEP``, ``FREE``, ``DEFAULTS``), and the order
of unordered collections. The folder of the first stack file is written ``$DIR``, also in paths
beside it (``$DIR/../shared``).
"""

from __future__ import annotations

import json
import os
import posixpath
from typing import Any

# For these keys, empty or zero differs from absent: {} selects a mode, and 0 replicas are not 1.
KEEP = {
    *("Global", "GlobalJob", "ReplicatedJob", "Runtime", "Replicas", "MaxConcurrent"),
    *("TotalCompletions", "Init", "Parallelism", "StopGracePeriod", "Soft", "Hard"),
}
# User-defined mappings, whose entries are kept even if they are empty.
FREE = {"Labels", "Options", "Sysctls", "DriverOpts"}
# The Engine's default values, by (parent, key).
DEFAULTS = {
    ("Replicated", "Replicas"): 1,
    ("ReplicatedJob", "MaxConcurrent"): 1,
    ("ReplicatedJob", "TotalCompletions"): 1,
    ("EndpointSpec", "Mode"): "vip",
    ("Ports", "Protocol"): "tcp",
    ("Ports", "PublishMode"): "ingress",
    ("UpdateConfig", "FailureAction"): "pause",
    ("UpdateConfig", "Order"): "stop-first",
    ("RollbackConfig", "FailureAction"): "pause",
    ("RollbackConfig", "Order"): "stop-first",
    ("RestartPolicy", "Condition"): "any",
    ("RestartPolicy", "Delay"): 5_000_000_000,
    ("ContainerSpec", "Isolation"): "default",
    ("TaskTemplate", "Runtime"): "container",
    ("BindOptions", "Propagation"): "rprivate",
}
IDS = {"SecretID", "ConfigID"}
ORDER = {"/networks/create": 0, "/secrets/create": 1, "/configs/create": 2, "/services/create": 3}


def normal(requests: list[dict[str, Any]], folder: str = "") -> list[dict[str, Any]]:
    """The requests in normal form: each has ``method``, ``path`` and ``body``."""
    done = [{**r, "body": _tidy(r.get("body") or {}, "", folder)} for r in requests]
    return sorted(
        done, key=lambda r: (ORDER.get(r["path"], 4), r["body"].get("Name", ""), r["path"])
    )


def _tidy(value: Any, where: str, folder: str) -> Any:
    if isinstance(value, str):
        return _placed(value, folder) if folder and os.path.isabs(value) else value
    if isinstance(value, list):
        return _ordered(where, [_tidy(item, where, folder) for item in value])
    if not isinstance(value, dict):
        return value
    if where in FREE:
        return {k: _tidy(v, "", folder) for k, v in sorted(value.items())}
    out = {}
    for key, old in sorted(value.items()):
        new = _tidy(old, key, folder)
        if key in IDS or old is None or DEFAULTS.get((where, key), _NEVER) == new:
            continue
        is_empty = new in ("", [], {}) or (isinstance(new, (int, float)) and not new)
        if (
            not is_empty
            or key in KEEP
            or (where, key) in (("RestartPolicy", "Delay"), ("File", "Mode"))
        ):
            out[key] = new
    return out


_NEVER = object()
UP_MAX = 3  # the most parent directories in a path relative to $DIR


def _placed(path: str, folder: str) -> str:
    way = posixpath.relpath(f"/{path}", f"/{folder}")  # either may begin with a drive
    if way.startswith("/".join([".."] * (UP_MAX + 1))) or folder.count("/") < UP_MAX + 1:
        return path.replace(folder, "$DIR")
    return "$DIR" if way == "." else f"$DIR/{way}"


def _ordered(where: str, items: list[Any]) -> list[Any]:
    if where in {"Env", "CapabilityAdd", "CapabilityDrop"}:
        return sorted(items)
    if where == "Ports":
        return sorted(
            items,
            key=lambda p: (
                p.get("PublishedPort", 0),
                p.get("TargetPort", 0),
                p.get("Protocol", ""),
            ),
        )
    if where in {"Mounts", "Networks", "Secrets", "Configs", "Ulimits"}:
        return sorted(
            items,
            key=lambda item: json.dumps(
                [item.get(k, "") for k in ("SecretName", "ConfigName", "Target", "Name", "File")]
            ),
        )
    return items


def differences(want: list[dict[str, Any]], got: list[dict[str, Any]]) -> list[str]:
    """Where two lists in normal form differ, as ``place: expected …, got …``."""
    a = {(r["path"], r["body"].get("Name", "")): r["body"] for r in want}
    b = {(r["path"], r["body"].get("Name", "")): r["body"] for r in got}
    out = [f"{path} {name}: missing" for path, name in a if (path, name) not in b]
    out += [f"{path} {name}: not expected" for path, name in b if (path, name) not in a]
    for place in a:
        if place in b:
            _compare(place[1], a[place], b[place], out)
    return out


def _compare(place: str, a: Any, b: Any, out: list[str]) -> None:
    if isinstance(a, dict) and isinstance(b, dict):
        for key in sorted({*a, *b}):
            _compare(f"{place}.{key}", a.get(key), b.get(key), out)
    elif isinstance(a, list) and isinstance(b, list) and len(a) == len(b):
        for i, (x, y) in enumerate(zip(a, b, strict=True)):
            _compare(f"{place}[{i}]", x, y, out)
    elif a != b or isinstance(a, bool) != isinstance(b, bool):
        out.append(f"{place}: expected {json.dumps(a)[:200]}, got {json.dumps(b)[:200]}")
