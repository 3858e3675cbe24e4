"""``/events``: the changes of the swarm as Docker's events.

Every write of a node, service, network, secret or config is an event with the scope ``swarm``. An
update has the old and new values of the attributes that clients watch. Tasks and the swarm object
have no events. Leadership and reachability are not in the store, so node updates do not include
them.
"""

import re
from collections.abc import Mapping
from functools import partial
from typing import Any

from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import Filters, filters_of, has_labels
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Streamed
from pyswarm._core.docker_api.operations import FollowCommits
from pyswarm._core.docker_api.rendering import document, nanoseconds
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm._core.store import Change, Commit
from pyswarm.model import Node, Replicated, Service

KINDS = ("node", "service", "network", "secret", "config")
FIELD_FILTERS = {"type": "Type", "event": "Action", "scope": "scope"}
NAME_FILTERS = (*KINDS, "container", "image", "plugin", "volume", "daemon")
"""Filters by the name or id of the object that an event is about."""

JSON, JSON_SEQUENCE = "application/json", "application/json-seq"
MEDIA_TYPES = (JSON, "application/x-ndjson", JSON_SEQUENCE)
MEDIA_TYPES_SINCE = (1, 52)


def events(request: HttpRequest) -> Conversation:
    """Stream the events from ``since`` until ``until``."""
    since, until = _time_of(request, "since"), _time_of(request, "until")
    if since is not None and until is not None and since > until:
        raise Refused(
            400,
            f"`since` time ({request.param('since')}) cannot be after `until` time "
            f"({request.param('until')})",
        )
    if since is None and until is not None:
        since = 0.0
    wanted = filters_of(request, None)
    yield from ()
    media_type = _media_type(request) if request.version >= MEDIA_TYPES_SINCE else JSON
    encoder = partial(encode, wanted, prefix=record_prefix(media_type))
    return Streamed(FollowCommits(KINDS, since, until), encoder, content_type=media_type)


def _media_type(request: HttpRequest) -> str:
    """Return the format that the ``Accept`` header prefers, or plain JSON."""
    weights = {}
    for entry in request.headers.get("accept", "").lower().split(","):
        weight = re.search(r";\s*q=(\d(?:\.\d*)?)", entry)
        weights[entry.partition(";")[0].strip()] = float(weight[1]) if weight else 1.0
    return max(MEDIA_TYPES, key=lambda name: weights.get(name, 0.0))


def record_prefix(media_type: str) -> bytes:
    """Return the bytes before each event: a record separator in a JSON sequence (RFC 7464)."""
    return b"\x1e" if media_type == JSON_SEQUENCE else b""


_TIME = re.compile(r"(\d{1,15})(?:\.(\d{1,9}))?")


def _time_of(request: HttpRequest, name: str) -> float | None:
    """Parse a Unix time, ``seconds`` or ``seconds.nanoseconds``; None if it is missing."""
    text = request.param(name)
    if not text:
        return None
    match = _TIME.fullmatch(text)
    if match is None:
        status = 500 if is_legacy_version(request.version) else 400
        raise Refused(status, f'strconv.ParseInt: parsing "{text}": invalid syntax')
    return float(text)


def encode(wanted: Filters, commit: Commit, prefix: bytes = b"") -> bytes:
    """Encode the events of one commit that match the filters, one per line."""
    all_events = (event_of(commit, change) for change in commit.changes)
    return b"".join(prefix + document(event) for event in all_events if matches(event, wanted))


def event_of(commit: Commit, change: Change) -> dict[str, Any]:
    action = "create" if change.old is None else "remove" if change.new is None else "update"
    obj = change.old if change.new is None else change.new
    attributes = {"name": _name(obj)}
    if action == "update":
        before = _watched_attributes(change.old)
        for name, value in _watched_attributes(change.new).items():
            if value and value != before[name]:
                attributes[f"{name}.new"] = value
                if before[name]:
                    attributes[f"{name}.old"] = before[name]
    nanos = nanoseconds(commit.stamp)
    return {
        "Type": change.kind,
        "Action": action,
        "Actor": {"ID": change.id, "Attributes": dict(sorted(attributes.items()))},
        "scope": "swarm",
        "time": nanos // 10**9,
        "timeNano": nanos,
    }


def _name(obj: Any) -> str:
    if isinstance(obj, Node):
        return obj.spec.name or obj.hostname
    return str(obj.spec.name)


def _watched_attributes(obj: object) -> dict[str, str]:
    """Return the attributes whose changes an update reports; "" stands for no value."""
    if isinstance(obj, Node):
        return {
            "availability": str(obj.spec.availability),
            "role": str(obj.role),
            "state": str(obj.state),
        }
    if isinstance(obj, Service):
        container, mode, update = obj.spec.task.container, obj.spec.mode, obj.update_status
        return {
            "image": "" if container is None else container.image,
            "replicas": str(mode.replicas) if isinstance(mode, Replicated) else "",
            "updatestate": "" if update is None else str(update.state),
        }
    return {}


def matches(event: Mapping[str, Any], wanted: Filters) -> bool:
    """Whether an event meets every filter: names and ids by prefix, the rest exactly."""
    actor = event["Actor"]
    for name, values in wanted.items():
        if name in FIELD_FILTERS and event[FIELD_FILTERS[name]] not in values:
            return False
        if name == "label" and not has_labels(actor["Attributes"], values):
            return False
        if name in NAME_FILTERS and not _matches_actor(actor, values):
            return False
    return True


def _matches_actor(actor: Mapping[str, Any], values: tuple[str, ...]) -> bool:
    names = (actor["ID"], actor["Attributes"].get("name", ""))
    return any(name.startswith(value) for name in names for value in values)
