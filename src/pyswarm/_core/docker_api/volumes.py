"""``/volumes``: directories on this node that outlive the tasks that use them."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pyswarm._core.docker_api.bodies import STRING, Map, Struct, decode
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import (
    Filters,
    filters_of,
    has_labels,
    is_true,
    matches_all,
    matches_pattern,
    strict_bool,
)
from pyswarm._core.docker_api.messages import ApiVersion, Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.operations import (
    CreateLocalVolume,
    ListLocalVolumes,
    RemoveLocalVolume,
)
from pyswarm._core.docker_api.rendering import format_time, json_response
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm.errors import FailedPrecondition
from pyswarm.model.engine import Volume

FILTERS = ("dangling", "driver", "label", "name")
PRUNE_FILTERS = ("all", "label", "label!")
DRIVER = "local"
ANONYMOUS = "com.docker.volume.anonymous"  # the label of a volume that was created without a name
PRUNE_NAMED_SINCE: ApiVersion = (1, 42)
"""Since this version, pruning only removes unnamed volumes, unless ``all`` is set."""

CREATE = Struct(
    "volume.CreateOptions", Name=STRING, Driver=STRING, DriverOpts=Map(STRING), Labels=Map(STRING)
)


def show_volume(volume: Volume) -> dict[str, Any]:
    return {
        "CreatedAt": format_time(float(int(volume.created_at))),
        "Driver": volume.driver,
        "Labels": dict(volume.labels) or None,
        "Mountpoint": volume.path,
        "Name": volume.name,
        "Options": dict(volume.options) or None,
        "Scope": "local",
    }


def list_volumes(request: HttpRequest) -> Conversation:
    filters = filters_of(request, FILTERS)
    for word in filters.get("dangling", ()):
        if strict_bool(word) is None:
            invalid = "Invalid" if is_legacy_version(request.version) else "invalid"
            raise Refused(400, f"{invalid} filter 'dangling=[{word}]'")
    all_volumes: Sequence[Volume] = yield ListLocalVolumes()
    chosen = [show_volume(volume) for volume in all_volumes if _matches_filters(volume, filters)]
    return json_response({"Volumes": chosen, "Warnings": None})


_FILTER_PREDICATES: Mapping[str, Callable[[Volume, str], bool]] = {
    "name": lambda volume, value: matches_pattern(value, volume.name),
    "driver": lambda volume, value: value == volume.driver,
    "dangling": lambda volume, value: is_true(value) is not volume.in_use,
}


def _matches_filters(volume: Volume, filters: Filters) -> bool:
    is_match = matches_all(volume, filters, _FILTER_PREDICATES)
    return is_match and has_labels(volume.labels, filters.get("label", ()))


def inspect(request: HttpRequest, name: str) -> Conversation:
    for volume in (yield ListLocalVolumes()):
        if volume.name == name:
            return json_response(show_volume(volume))
    raise Refused(404, f"get {name}: no such volume")


def create(request: HttpRequest) -> Conversation:
    """Create a volume, unless it exists; generate a name if it has none."""
    body = decode(request, CREATE)
    driver = body.get("Driver") or DRIVER
    name, labels = body.get("Name", ""), dict(body.get("Labels", {}))
    if driver != DRIVER:
        reason = f'error looking up volume plugin {driver}: plugin "{driver}" not found'
        raise Refused(404, f"create {name}: {reason}")
    if not name:
        labels[ANONYMOUS] = ""
    volume: Volume = yield CreateLocalVolume(name, labels, body.get("DriverOpts", {}))
    return json_response(show_volume(volume), 201)


def remove(request: HttpRequest, name: str) -> Conversation:
    """Delete an unused volume; with ``force``, a missing volume is not an error."""
    if is_true(request.param("force")):
        all_volumes: Sequence[Volume] = yield ListLocalVolumes()
        if not any(volume.name == name for volume in all_volumes):
            return Response(204)
    try:
        yield RemoveLocalVolume(name)
    except FailedPrecondition as problem:
        raise Refused(409, problem.message) from None
    return Response(204)


def prunes_named(request: HttpRequest) -> bool:
    """Whether a request to prune volumes includes those with a name. Raises ``Refused``."""
    values = filters_of(request, PRUNE_FILTERS).get("all", ("false",))
    if len(values) != 1 or strict_bool(values[0]) is None:
        raise Refused(400, f"invalid filter 'all=[{' '.join(values)}]'")
    return request.version < PRUNE_NAMED_SINCE or bool(strict_bool(values[0]))


def prune_filter(request: HttpRequest) -> Callable[[Volume], bool]:
    """Return the test of whether a request prunes a volume. As in Docker, a volume with another
    driver or with options is kept, since its data is stored elsewhere."""
    filters, includes_named = filters_of(request, PRUNE_FILTERS), prunes_named(request)
    excluded = filters.get("label!", ())
    return lambda volume: (
        (includes_named or ANONYMOUS in volume.labels)
        and not volume.in_use
        and volume.driver == DRIVER
        and not volume.options
        and has_labels(volume.labels, filters.get("label", ()))
        and not (excluded and has_labels(volume.labels, excluded))
    )


def prune(request: HttpRequest) -> Conversation:
    """Delete the unused volumes that the request selects."""
    is_pruned = prune_filter(request)
    removed: list[str] = []
    for volume in (yield ListLocalVolumes()):
        if is_pruned(volume):
            yield RemoveLocalVolume(volume.name)
            removed.append(volume.name)
    return json_response({"VolumesDeleted": removed, "SpaceReclaimed": 0})


ROUTES: tuple[Route, ...] = (
    Route("GET", "/volumes", list_volumes),
    Route("POST", "/volumes/create", create),
    Route("POST", "/volumes/prune", prune),
    Route("GET", "/volumes/{name...}", inspect),
    Route("DELETE", "/volumes/{name}", remove),
)
