"""Queries to registries: an image's digest, which clients pin in services, and login. Credentials
are only tried, and neither stored nor logged."""

import json
import re
from base64 import urlsafe_b64encode
from typing import Any
from urllib.parse import urlsplit

from pyswarm._core.docker_api.bodies import EMPTY_BODY, STRING, Struct, decode
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Route
from pyswarm._core.docker_api.operations import LogIn, ResolveImage
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm.errors import InvalidArgument, NotFound, SwarmError, Unauthenticated
from pyswarm.model.images import ImageReference, ResolvedImage


def inspect(request: HttpRequest, name: str) -> Conversation:
    """Describe an image in its registry: its digest and platforms."""
    try:
        ImageReference.parse(name)
    except InvalidArgument:
        raise Refused(400, _reference_error(name)) from None
    try:
        image: ResolvedImage = yield ResolveImage(name, request.headers.get("x-registry-auth", ""))
    except NotFound:
        raise Refused(404, "manifest unknown") from None
    except SwarmError as error:
        # Docker answers this way, whatever the registry returned.
        raise Refused(500, error.message) from None
    platforms = [
        {"architecture": platform.architecture, "os": platform.os} for platform in image.platforms
    ]
    descriptor = {"mediaType": image.media_type, "digest": image.digest, "size": image.size}
    return json_response({"Descriptor": descriptor, "Platforms": platforms})


def _reference_error(name: str) -> str:
    reason = "invalid reference format"
    return f"{reason}: repository name must be lowercase" if name != name.lower() else reason


# -- logging in

CREDENTIALS = Struct(
    "types.AuthConfig",
    username=STRING,
    password=STRING,
    auth=STRING,
    email=STRING,
    serveraddress=STRING,
    identitytoken=STRING,
    registrytoken=STRING,
)
SCHEME = re.compile(r"https?://")
INVALID_HOST_CHARACTER = re.compile(r"[\s\"<>\\^`{|}%@#]|[^ -~]")


def log_in(request: HttpRequest) -> Conversation:
    """Try credentials at their registry; return an identity token, if the registry issues one."""
    credentials = _credentials(request)
    server = _server(credentials.pop("serveraddress", ""))
    auth = urlsafe_b64encode(json.dumps(credentials).encode()).decode()
    try:
        token: str = yield LogIn(server, auth)
    except Unauthenticated as error:
        raise Refused(500 if is_legacy_version(request.version) else 401, error.message) from None
    except SwarmError as error:
        raise Refused(500, error.message) from None  # for any error of the registry
    return json_response({"IdentityToken": token, "Status": "Login Succeeded"})


def _credentials(request: HttpRequest) -> dict[str, Any]:
    try:
        return decode(request, CREDENTIALS)
    except Refused as refused:
        if not is_legacy_version(request.version):
            raise
        text = "EOF" if refused.message == EMPTY_BODY else refused.message
        raise Refused(500, text) from None


def _server(address: str) -> str:
    """Return host and port of a registry's address, without scheme and path; "" for Docker Hub."""
    url = address if SCHEME.match(address) else f"https://{address}"
    host = SCHEME.sub("", url).partition("/")[0].partition("?")[0]
    invalid = INVALID_HOST_CHARACTER.search(host)
    reason = f"invalid character {json.dumps(invalid[0])} in host name" if invalid else ""
    try:
        urlsplit(f"//{host}").port  # noqa: B018 - raises ValueError for an invalid port
    except ValueError:
        reason = reason or "invalid host or port"
    if reason:
        raise Refused(400, f'unable to parse server address: parse "{url}": {reason}')
    return host


ROUTES: tuple[Route, ...] = (
    Route("GET", "/distribution/{name...}/json", inspect),
    Route("POST", "/auth", log_in),
)
