"""Differences between the versions of the Engine API, for requests to older engines.

Requests use the engine's own version of the API. Older engines lack some objects, and expect some
fields elsewhere. The docker CLI adapts its requests in the same way.
"""

from __future__ import annotations

import attrs

from pyswarm.docker.api.client.calls import Call
from pyswarm.docker.api.convert.objects import Json
from pyswarm.errors import FailedPrecondition, Unimplemented

Version = tuple[int, ...]

KINDS_SINCE: dict[str, Version] = {"secret": (1, 25), "config": (1, 30)}  # Docker 1.13 and 17.06
ROLLBACK_SINCE: Version = (1, 28)  # with older engines, a client writes the previous spec itself
TASK_NETWORKS_SINCE: Version = (1, 29)  # older engines have the networks beside the task template


def has_kind(api: Version, kind: str) -> bool:
    """Whether engines of this version have such objects."""
    return api >= KINDS_SINCE.get(kind, ())


def adapt_to_version(call: Call, api: Version, said: Json | None) -> Call:
    """Return the call as engines of this version expect it. ``said`` is the JSON of the object.

    Raises ``Unimplemented`` for kinds of objects that they do not have.
    """
    if not has_kind(api, call.kind):
        since = ".".join(map(str, KINDS_SINCE[call.kind]))
        raise Unimplemented(
            f"this engine has no {call.kind}s: its API is {'.'.join(map(str, api))}",
            hint=f"they were added in {since}: use a newer engine",
        )
    if call.kind != "service" or call.body is None:
        return call
    if "rollback" in call.query and api < ROLLBACK_SINCE:
        previous = (said or {}).get("PreviousSpec")
        if previous is None:
            raise FailedPrecondition("the service has no previous spec")
        query = {name: value for name, value in call.query.items() if name != "rollback"}
        return attrs.evolve(call, query=query, body=previous)
    template = call.body.get("TaskTemplate") or {}
    if api < TASK_NETWORKS_SINCE and not call.id and "Networks" in template:
        rest = {name: value for name, value in template.items() if name != "Networks"}
        body = {**call.body, "TaskTemplate": rest, "Networks": template["Networks"]}
        return attrs.evolve(call, body=body)
    return call
