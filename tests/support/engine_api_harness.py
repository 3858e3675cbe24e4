"""Calls Engine API handlers without a socket, with operations answered from a table."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from pyswarm._core.docker_api.errors import answer_to
from pyswarm._core.docker_api.messages import Response, Streamed
from pyswarm._core.docker_api.routes import request_of, route
from pyswarm.errors import SwarmError

JSON = {"content-type": "application/json"}


def talk(
    method: str, target: str, body: Any = None, answers: Mapping[Any, Any] | None = None
) -> tuple[Response | Streamed, list[Any]]:
    """Run a request through its handler. Return the response and the requested operations.

    ``answers`` has the result of each operation, keyed by its class. An exception is raised inside
    the handler, and a function is called with the operation.
    """
    raw = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
    asked: list[Any] = []
    try:
        request = request_of(method, target, JSON if raw else {}, raw)
        handler, params = route(request)
        conversation = handler(request, *params)
        ask = next(conversation)
        while True:
            asked.append(ask)
            found = (answers or {})[type(ask)]
            value = found(ask) if callable(found) else found
            if isinstance(value, SwarmError):
                ask = conversation.throw(value)
            else:
                ask = conversation.send(value)
    except StopIteration as end:
        return end.value, asked
    except SwarmError as error:
        return answer_to(error), asked


def told(answer: Response | Streamed) -> tuple[int, Any]:
    """Return the status and the decoded body, or the message of an error response."""
    assert isinstance(answer, Response)
    if not answer.body:
        return answer.status, None
    found = json.loads(answer.body)
    return answer.status, found["message"] if answer.status >= 400 else found
