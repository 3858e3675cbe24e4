"""Converts recorded Engine JSON to model objects, with the code that mirrors Docker swarms."""

from __future__ import annotations

import json
from base64 import b64decode as b64decode
from pathlib import Path
from typing import Any

from pyswarm.docker.api.convert.objects import (
    attached_network_of as attached,
    config_of as config,
    network_of as network,
    node_of as node,
    secret_of as secret,
    service_of as service,
)
from pyswarm.docker.api.convert.task_objects import TaskConverter
from pyswarm.model import Task

__all__ = ["attached", "config", "network", "node", "recorded", "secret", "service", "task"]

API = Path(__file__).parents[3] / "golden" / "api"


def recorded(name: str) -> Any:
    """The answer in a recording."""
    data = json.loads((API / f"{name}.json").read_text())
    return data["response"] if isinstance(data, dict) and "response" in data else data


def task(data: Any) -> Task:
    return TaskConverter().read(data, None)
