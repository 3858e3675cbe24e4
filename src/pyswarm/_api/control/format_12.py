"""Translates the parts of the control protocol that only pyswarm 1.5 has, for a peer of its format.

Calls are translated in the server. A client sends only what both releases accept, except for the
names of objects, and to keep a job from being repeated.
A client of 1.5 also leaves out trailing arguments, for which the methods have defaults.
"""

from collections.abc import Mapping, Sequence
from inspect import BoundArguments
from typing import Any

import attrs

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm.errors import InvalidArgument
from pyswarm.model import Service, ServiceSpec
from pyswarm.model.encoding.formats import needs_newer_release
from pyswarm.model.keywords.spec_paths import with_values
from pyswarm.model.rules.limits import KEEP_OUTPUT
from pyswarm.model.settings.label_settings import SCHEDULE

FORMAT_12 = 12

_UPDATE_FIELDS = ("parallelism", "delay", "failure_action", "monitor", "max_failure_ratio", "order")
_KEYWORDS = {"dir": "workdir", **{name: f"update_{name}" for name in _UPDATE_FIELDS}}

_INEFFECTIVE_OPTIONS = 29  # the position of that field of `Status`, which is always empty


def fields_to_peer(name: str, fields: list[Any]) -> list[Any]:
    """Return the fields of a value of the class ``name`` as the peer expects them."""
    if name != "Status":
        return fields
    return [*fields[:_INEFFECTIVE_OPTIONS], (), *fields[_INEFFECTIVE_OPTIONS:]]


def fields_from_peer(name: str, fields: list[Any]) -> list[Any]:
    """Undo :func:`fields_to_peer`."""
    if name != "Status":
        return fields
    return [*fields[:_INEFFECTIVE_OPTIONS], *fields[_INEFFECTIVE_OPTIONS + 1 :]]


def method_from_client(target: object, method: object) -> object:
    """Return the name of the method that serves a client's call."""
    return "update" if (target, method) == ("service", "force_update") else method


async def arguments_from_client(
    api_object: Any, method: str, args: Sequence[Any], kwargs: dict[str, Any]
) -> tuple[Sequence[Any], dict[str, Any]]:
    """Return the arguments with which :func:`method_from_client` does what the client means."""
    if (api_object._target, method) == ("service", "update"):
        # `rerun=True` was the default, which commands pass too, so it does not ask for a run.
        kwargs = dict(kwargs)
        api_object._keeps_run = kwargs.pop("rerun", True) is False
    match api_object._target, method, args:
        case "secrets" | "configs", "rotate" | "rotate_together", _:
            return args, {key: value for key, value in kwargs.items() if key != "rerun_jobs"}
        case "service", "force_update", _:
            return args, {"force": True}
        case "service", "update", [] | [None] if "force_update" in kwargs:
            changes = _renamed(kwargs)
            spec = await _changed(api_object._store_backend, await api_object.refresh(), changes)
            return [spec], {}
        case "services", "create" | "apply", [] | [None | str()] if "force_update" in kwargs:
            options = _renamed(kwargs)
            owner = options.pop("owner", None)
            spec = await _new_spec(api_object._store_backend, args[0] if args else None, options)
            return [spec], {"owner": owner}
        case ("service", "update", _) | ("services", "create" | "apply", _):
            return args, _renamed(kwargs)
        case "transactions", "_commit", [writes]:
            return [[await _write(api_object, write) for write in writes]], kwargs
    return args, kwargs


async def finish_call(api_object: Any, kwargs: Mapping[str, Any], result: Any) -> None:
    """Run the jobs again that use the new versions of a rotation with ``rerun_jobs=True``."""
    if kwargs.get("rerun_jobs") is not True:
        return
    from pyswarm._api.sdk.workloads.services import ServiceHandle

    backend: StoreBackend = api_object._store_backend
    versions = result.values() if isinstance(result, Mapping) else [result]
    users = await backend.read(
        lambda view: {s.id: s for one in versions for s in view.services_using(one.kind, one.id)}
    )
    for job in users.values():
        if job.job_status is not None and not {SCHEDULE, KEEP_OUTPUT} & job.spec.labels.keys():
            await ServiceHandle(backend, job).update(force=True)


def keywords_to_server(target: Any, method: str, bound: BoundArguments) -> dict[str, Any]:
    """Return a client's keywords for a server that starts a run for every change of a job. Raises
    ``FailedPrecondition`` if only that server could tell whether the run should continue."""
    jobs, kwargs = [], bound.kwargs
    match target._target, method:
        case "secrets" | "configs", "rotate" | "rotate_together":
            return {**kwargs, "rerun_jobs": False}
        case "service", "update" | "scale" | "rollback":
            jobs = [(target.value, kwargs)]
        case "transactions", "_commit":
            jobs = [
                one[2:] for one in bound.arguments["changes"] if one[:2] == ("update", "service")
            ]
    for job, changes in jobs:
        if job.job_status is not None and not (isinstance(changes, dict) and changes.get("force")):
            feature = f"changing job {job.spec.name} without force=True"
            raise needs_newer_release(feature, FORMAT_12 + 1, "server")
    return kwargs


def adapt_names(target: str, method: str, bound: BoundArguments) -> None:
    """Let a class without ``case_sensitive`` ignore case, as it does for a server of 1.5. The
    caller checks the spelling of what that server finds."""
    arguments = bound.arguments
    if target == "objects" and arguments.get("case_sensitive", False) is None:
        if method == "_create":
            core.objects.check_spelling(arguments["kind"], arguments["name"], None)
        arguments["case_sensitive"] = False
    if target == "objects" and "where" in arguments:
        where = arguments["where"]
        arguments["where"] = attrs.evolve(where, case_sensitive=bool(where.case_sensitive))
    if target == "transactions":
        for one in arguments["changes"]:
            if one[:2] == ("create", "object") and one[-1] is None:
                core.objects.check_spelling(one[2], one[3], None)
        arguments["changes"] = [
            (*one[:-1], bool(one[-1])) if one[:2] == ("create", "object") else one
            for one in arguments["changes"]
        ]


def _renamed(keywords: Mapping[str, Any]) -> dict[str, Any]:
    renamed = {key: value for key, value in keywords.items() if key not in _KEYWORDS}
    for key, name in _KEYWORDS.items():
        if key in keywords and renamed.setdefault(name, keywords[key]) != keywords[key]:
            raise InvalidArgument(
                f"{key} and {name} contradict each other", hint="pass only one of them"
            )
    return renamed


async def _write(requests: Any, write: Any) -> Any:
    match write:
        case ("update" | "continue") as action, "service", seen, Mapping() as keywords:
            changes = _renamed(keywords)
            if "force_update" in changes:
                spec = await _changed(requests._store_backend, seen, changes)
                return action, "service", seen, spec
            return action, "service", seen, changes
    return write


# -- The keyword `force_update` sets a counter, for which a call now needs a whole spec.


async def _changed(backend: StoreBackend, service: Service, changes: dict[str, Any]) -> ServiceSpec:
    from pyswarm._api.sdk.workloads.service_arguments import changed_spec  # only a server needs it

    counted = with_values(service, {("spec", "task", "force_update"): changes.pop("force_update")})
    return await changed_spec(backend, counted, changes)


async def _new_spec(
    backend: StoreBackend, name: str | None, options: dict[str, Any]
) -> ServiceSpec:
    from pyswarm._api.sdk.workloads.service_arguments import spec_from_arguments

    count = options.pop("force_update")
    spec = spec_from_arguments(name, options.pop("name", ""), options)
    spec = with_values(spec, {("task", "force_update"): count})
    current = await backend.read(lambda store: store.by_name("service", spec.name))
    if current is None or "replicas" in options or not isinstance(options.get("mode", ""), str):
        return spec
    return core.stacks.with_autoscaled_replicas(spec, current)
