"""``/plugins``: an empty list, because clients expect the route."""

from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Route
from pyswarm._core.docker_api.rendering import json_response


def list_plugins(request: HttpRequest) -> Conversation:
    yield from ()
    return json_response([])


def inspect(request: HttpRequest, name: str) -> Conversation:
    """Refuse any name; ``docker inspect`` searches here too."""
    yield from ()
    raise Refused(404, f'plugin "{name}" not found')


ROUTES: tuple[Route, ...] = (
    Route("GET", "/plugins", list_plugins),
    Route("GET", "/plugins/{name...}/json", inspect),
)
