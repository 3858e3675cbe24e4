"""``/images``: the images that this node's executor can run. Nothing is downloaded or deleted.

An image is only a name, from which its id is derived. Pulling a known image succeeds, because
clients pull before they use it. Pulling an unknown image fails with the error of a registry that
lacks the image.
"""

from collections.abc import Generator, Mapping
from fnmatch import fnmatchcase
from typing import Any

from pyswarm._core.docker_api.container_view import image_id
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import filters_of
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.operations import ListImages
from pyswarm._core.docker_api.rendering import ZERO_TIME, document, json_response
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm.errors import InvalidArgument
from pyswarm.model.engine import Image
from pyswarm.model.images import ImageReference

FILTERS = ("before", "dangling", "label", "reference", "since", "until")
ID = "sha256:"


def images() -> Generator[Any, Any, Mapping[str, Image]]:
    """Return the executor's images by full name: ``busybox:latest``."""
    known_images: Mapping[str, Image] = yield ListImages()
    return {with_tag(name): image for name, image in known_images.items()}


def with_tag(name: str) -> str:
    """Normalise a name to Docker's short form with a tag. Raises ``InvalidArgument``."""
    return str(ImageReference.parse(name).tagged)


def _find(reference: str, error_prefix: str = "") -> Generator[Any, Any, tuple[str, Image]]:
    """Find an image by id or name. The tag and digest of a known name are ignored."""
    known_images = yield from images()
    for name, image in known_images.items():
        id = image_id(name)
        if id == reference or (len(reference) >= 12 and id.removeprefix(ID).startswith(reference)):
            return name, image
    try:
        parsed = ImageReference.parse(reference)
    except InvalidArgument as error:
        raise Refused(400, f"{error_prefix}{error.message}") from None
    tagged = str(parsed.tagged)
    for name in (tagged, with_tag(parsed.familiar_name)):
        if name in known_images:
            return tagged, known_images[name]
    raise Refused(404, f"{error_prefix}No such image: {tagged}")


def list_images(request: HttpRequest) -> Conversation:
    """List the images, or those that match the filter ``reference``."""
    wanted = filters_of(request, FILTERS).get("reference", ())
    known_images = yield from images()
    chosen = [
        name
        for name in sorted(known_images)
        if not wanted or any(_matches_pattern(name, pattern) for pattern in wanted)
    ]
    return json_response([image_row(name) for name in chosen])


def _matches_pattern(name: str, pattern: str) -> bool:
    return fnmatchcase(name, pattern) or fnmatchcase(name.rpartition(":")[0], pattern)


def image_row(name: str) -> dict[str, Any]:
    """Return a row of ``docker images``."""
    return {
        "Id": image_id(name),
        "ParentId": "",
        "RepoTags": [name],
        "RepoDigests": [],
        "Created": 0,
        "Size": 0,
        "SharedSize": -1,
        "VirtualSize": 0,
        "Labels": None,
        "Containers": -1,
    }


def inspect(request: HttpRequest, reference: str) -> Conversation:
    """Describe one image, with the defaults for its tasks."""
    error_prefix = f"no such image: {reference}: " if is_legacy_version(request.version) else ""
    name, image = yield from _find(reference, error_prefix)
    config = {
        "User": image.user,
        "Env": [f"{key}={text}" for key, text in image.env.items()] or None,
        "Cmd": list(image.command) or None,
        "WorkingDir": image.dir,
        "Entrypoint": list(image.entrypoint) or None,
        "Labels": None,
        **({"StopSignal": image.stop_signal} if image.stop_signal else {}),
    }
    return json_response(
        {
            "Id": image_id(name),
            "RepoTags": [name],
            "RepoDigests": [],
            "Parent": "",
            "Comment": "",
            "Created": ZERO_TIME,
            "DockerVersion": "",
            "Author": "",
            "Config": config,
            "Architecture": "",
            "Os": "linux",
            "Size": 0,
            "VirtualSize": 0,
            "GraphDriver": {"Data": None, "Name": "pyswarm"},
            "RootFS": {"Type": "layers"},
            "Metadata": {"LastTagTime": ZERO_TIME},
        }
    )


def history(request: HttpRequest, reference: str) -> Conversation:
    """Describe the history of an image, which is empty."""
    yield from _find(reference)
    return json_response([])


def pull(request: HttpRequest) -> Conversation:
    """Report a pull: the image exists, or is not found."""
    name, tag = request.param("fromImage"), request.param("tag")
    if not name:
        raise Refused(501, "images cannot be imported here: this node runs programs of its host")
    reference = f"{name}{'@' if tag.startswith(ID) else ':'}{tag}" if tag else name
    try:
        image_name, _ = yield from _find(reference)
    except Refused as refused:
        if refused.status != 404:
            raise
        parsed = ImageReference.parse(reference)
        raise Refused(404, _pull_denied_message(parsed.familiar_name)) from None
    parsed = ImageReference.parse(image_name)
    steps = [
        {"status": f"Pulling from {parsed.path}", "id": parsed.tag or parsed.digest},
        {"status": f"Digest: {parsed.digest or image_id(image_name)}"},
        {"status": f"Status: Image is up to date for {image_name}"},
    ]
    return Response(200, b"".join(document(step) for step in steps))


def _pull_denied_message(name: str) -> str:
    return (
        f"pull access denied for {name}, repository does not exist or may require 'docker login': "
        "denied: requested access to the resource is denied"
    )


ROUTES: tuple[Route, ...] = (
    Route("GET", "/images/json", list_images),
    Route("POST", "/images/create", pull),
    Route("GET", "/images/{name...}/json", inspect),
    Route("GET", "/images/{name...}/history", history),
)
