"""Differences between the versions of the Engine API, for requests to older engines.

Requests use the engine's own version of the API. Older engines lack some objects, and expect some
fields elsewhere. The docker CLI adapts its requests in the same way.
"""

from typing import Any

import attrs

from pyswarm._core.docker_api.client.calls import Call
from pyswarm._core.docker_api.convert.objects import Json
from pyswarm.errors import FailedPrecondition, Unimplemented

Version = tuple[int, ...]

KINDS_SINCE: dict[str, Version] = {"secret": (1, 25), "config": (1, 30)}  # Docker 1.13 and 17.06
ROLLBACK_SINCE: Version = (1, 28)  # with older engines, a client writes the previous spec itself
TASK_NETWORKS_SINCE: Version = (1, 29)  # older engines have the networks beside the task template

FIELDS_SINCE: dict[Version, str] = {
    (1, 40): """
        ContainerSpec.Sysctls ContainerSpec.Mounts.BindOptions.NonRecursive Placement.MaxReplicas
    """,
    (1, 41): """
        ContainerSpec.CapabilityAdd ContainerSpec.CapabilityDrop ContainerSpec.Ulimits
        Resources.Limits.Pids
    """,
    (1, 42): "ContainerSpec.Mounts.BindOptions.CreateMountpoint",
    (1, 44): """
        ContainerSpec.Healthcheck.StartInterval ContainerSpec.Privileges.NoNewPrivileges
        ContainerSpec.Privileges.Seccomp ContainerSpec.Privileges.AppArmor
        ContainerSpec.Mounts.BindOptions.ReadOnlyNonRecursive
        ContainerSpec.Mounts.BindOptions.ReadOnlyForceRecursive
    """,
    (1, 45): "ContainerSpec.Mounts.VolumeOptions.Subpath",
    (1, 46): "ContainerSpec.Mounts.TmpfsOptions.Options ContainerSpec.OomScoreAdj",
    (1, 52): "Resources.SwapBytes Resources.MemorySwappiness",
}
"""The fields of a task template that each version added. Older engines drop them silently."""

JOBS_SINCE: Version = (1, 41)  # older engines would run a job as a replicated service


def has_kind(api: Version, kind: str) -> bool:
    """Whether engines of this version have such objects."""
    return api >= KINDS_SINCE.get(kind, ())


def adapt_to_version(call: Call, api: Version, said: Json | None) -> Call:
    """Return the call as engines of this version expect it. ``said`` is the JSON of the object.

    Raises ``Unimplemented`` for kinds of objects and for fields that they do not have.
    """
    if not has_kind(api, call.kind):
        raise _too_old(f"{call.kind}s", api, KINDS_SINCE[call.kind])
    if call.kind != "service" or call.body is None:
        return call
    if "rollback" in call.query and api < ROLLBACK_SINCE:
        previous = (said or {}).get("PreviousSpec")
        if previous is None:
            raise FailedPrecondition("the service has no previous spec")
        query = {name: value for name, value in call.query.items() if name != "rollback"}
        return attrs.evolve(call, query=query, body=previous)
    template = call.body.get("TaskTemplate") or {}
    if api < JOBS_SINCE and any(mode.endswith("Job") for mode in call.body.get("Mode") or ()):
        raise _too_old("jobs", api, JOBS_SINCE)
    for since, paths in FIELDS_SINCE.items():
        for path in paths.split() if api < since else ():
            if _is_set(template, path.split(".")):
                raise _too_old(f"setting {path.removeprefix('ContainerSpec.')}", api, since)
    if api < TASK_NETWORKS_SINCE and not call.id and "Networks" in template:
        rest = {name: value for name, value in template.items() if name != "Networks"}
        body = {**call.body, "TaskTemplate": rest, "Networks": template["Networks"]}
        return attrs.evolve(call, body=body)
    return call


def _is_set(value: Any, path: list[str]) -> bool:
    if isinstance(value, list) and path:
        return any(_is_set(item, path) for item in value)
    if value is None or not path:
        return value is not None and value is not False
    return _is_set(value.get(path[0]), path[1:])


def _too_old(feature: str, api: Version, since: Version) -> Unimplemented:
    return Unimplemented(
        f"this engine has no {feature}: its API is {'.'.join(map(str, api))}",
        hint=f"use an engine with API {'.'.join(map(str, since))} or later",
    )
