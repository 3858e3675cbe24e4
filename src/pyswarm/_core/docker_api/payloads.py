"""``/secrets`` and ``/configs``: create, list, inspect, update and remove.

The two differ in wording, in the filter ``names``, and in that configs are shown with their
payload. Payloads are encrypted before they enter a request.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Generator, Mapping
from functools import partial
from typing import Any, Literal, NamedTuple, TypeAlias

import attrs

from pyswarm._base.steps import SERVICE_COST, Steps, convert, select
from pyswarm._core.docker_api.bodies import Struct, decode
from pyswarm._core.docker_api.convert import (
    GoStruct,
    config_spec_of,
    secret_spec_of,
    show_config,
    show_secret,
)
from pyswarm._core.docker_api.convert.shapes import CONFIG_SPEC, SECRET_SPEC
from pyswarm._core.docker_api.errors import Refused, managers_refusal
from pyswarm._core.docker_api.filters import Filters, filters_of, version_of
from pyswarm._core.docker_api.lookup import find, labels_match, lookup_query, sorted_by_id
from pyswarm._core.docker_api.messages import (
    EMPTY_OK,
    NO_CONTENT,
    Conversation,
    Handler,
    HttpRequest,
    Response,
    Route,
)
from pyswarm._core.docker_api.operations import (
    CheckDriver,
    LiveState,
    OpenSealed,
    Read,
    ReadInSteps,
    SealPayload,
    Submit,
)
from pyswarm._core.docker_api.rendering import array, created_response, fragment
from pyswarm._core.store import Reader
from pyswarm.errors import NotFound
from pyswarm.model import Config, ConfigSpec, Driver, Sealed, Secret, SecretSpec
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.requests import (
    CreateConfig,
    CreateSecret,
    RemoveConfig,
    RemoveSecret,
    UpdateConfigMetadata,
    UpdateSecret,
)

Kind: TypeAlias = Literal["secret", "config"]

SECRET_FILTERS = ("names", "name", "id", "label")
CONFIG_FILTERS = ("name", "id", "label")


class PayloadForm(NamedTuple):
    """The body in which clients send a secret or config, and the requests for it."""

    body: Struct
    spec_of: Callable[[GoStruct], Any]
    create: Callable[..., Any]
    update: Callable[..., Any]
    remove: Callable[[str], Any]


FORMS: Mapping[Kind, PayloadForm] = {
    "secret": PayloadForm(SECRET_SPEC, secret_spec_of, CreateSecret, UpdateSecret, RemoveSecret),
    "config": PayloadForm(
        CONFIG_SPEC, config_spec_of, CreateConfig, UpdateConfigMetadata, RemoveConfig
    ),
}


# -- secrets


def _check_driver(driver: Driver) -> Generator[Any, Any]:
    try:
        yield CheckDriver(driver.name)
    except NotFound as error:  # SwarmKit reports an unknown plugin without a code
        text = f"rpc error: code = Unknown desc = {error.message}"
        raise Refused(500, text) from None


def list_secrets(request: HttpRequest) -> Conversation:
    filters = filters_of(request, SECRET_FILTERS)

    def query(reader: Reader, live: LiveState) -> Steps[bytes]:
        chosen = yield from _select_matching(reader, "secret", filters)
        render = partial(live.rendered.of, render=show_secret)
        return array((yield from convert(render, chosen, SERVICE_COST)))

    return Response(200, (yield ReadInSteps(query)))


def inspect_secret(request: HttpRequest, reference: str) -> Conversation:
    """Describe one secret."""
    body: bytes = yield Read(
        lambda reader, live: live.rendered.of(find(reader, "secret", reference), show_secret)
    )
    return Response(200, body + b"\n")


# -- configs


def list_configs(request: HttpRequest) -> Conversation:
    filters = filters_of(request, CONFIG_FILTERS)
    configs: list[Config] = yield ReadInSteps(
        lambda reader, _: _select_matching(reader, "config", filters)
    )
    items = []
    for config in configs:
        items.append((yield from _render_config(config)))
    return Response(200, array(items))


def inspect_config(request: HttpRequest, reference: str) -> Conversation:
    config: Config = yield Read(lookup_query("config", reference))
    return Response(200, (yield from _render_config(config)) + b"\n")


def _render_config(config: Config) -> Generator[Any, Any, bytes]:
    data = b"" if config.payload is None else (yield OpenSealed(config.payload))
    return fragment(show_config(config, data))


# -- both


def _seal_payload(data: bytes) -> Generator[Any, Any, Sealed | None]:
    """Seal the payload. An empty one becomes None, which the managers refuse."""
    return (yield SealPayload(data)) if data else None


def _select_matching(reader: Reader, kind: Kind, filters: Filters) -> Steps[list[Any]]:
    def matches(obj: Secret | Config) -> bool:
        return (
            not getattr(obj, "internal", False)
            and _matches_name(obj, filters)
            and labels_match(filters.get("label", ()), obj.spec.labels)
        )

    return select(matches, sorted_by_id(reader.all(kind)))


def _matches_name(obj: Secret | Config, filters: Filters) -> bool:
    """Whether an id, a name or a name prefix matches, ignoring case. In Docker, only secrets and
    configs are looked up like this."""
    ids, names, prefixes = (filters.get(key, ()) for key in ("id", "names", "name"))
    if not ids and not names and not prefixes:
        return True
    name = obj.spec.name.lower()
    return (
        obj.id.startswith(ids)
        or name in map(str.lower, names)
        or name.startswith(tuple(map(str.lower, prefixes)))
    )


def _find_version(
    spec: SecretSpec | ConfigSpec, payload: Sealed | None
) -> Generator[Any, Any, Secret | Config | None]:
    """Find the version of a stack's secret or config that equals ``spec`` except for its name.

    ``cluster.stacks`` creates a new version whenever the content changes, but the docker CLI knows
    only the base name. The caller therefore gives that name to the version whose content the CLI
    has sent.
    """
    stack = spec.labels.get(NAMESPACE, "")
    if not stack or payload is None:
        return None
    kind: Kind = "secret" if isinstance(spec, SecretSpec) else "config"

    def has_same_spec(obj: Any) -> bool:
        return bool(
            obj.version_of == spec.name
            and obj.spec.labels.get(NAMESPACE) == stack
            and attrs.evolve(obj.spec, name=spec.name, labels=spec.labels) == spec
        )

    versions: list[Secret | Config] = yield Read(
        lambda reader, _: list(filter(has_same_spec, reader.all(kind))), stale=True
    )
    for version in versions:
        if (yield from _has_same_payload(payload, version.payload)):
            return version
    return None


def create(kind: Kind, request: HttpRequest) -> Conversation:
    """Create a secret or config; returns its id."""
    form = FORMS[kind]
    body = GoStruct(decode(request, form.body))
    spec = form.spec_of(body)
    payload = yield from _seal_payload(body.data("Data"))
    if spec.driver is not None:
        yield from _check_driver(spec.driver)
    existing = yield from _find_version(spec, payload)
    if existing is not None:
        yield Submit(form.update(existing.id, existing.version, spec.labels, spec.name))
        return created_response(existing.id)
    created = yield Submit(form.create(spec, payload))
    return created_response(created.id)


def update(kind: Kind, request: HttpRequest, reference: str) -> Conversation:
    """Change the labels, or switch to another version of a stack's object; refuse all else."""
    form = FORMS[kind]
    body = GoStruct(decode(request, form.body))
    version = version_of(request, kind)
    current = yield Read(lookup_query(kind, reference))
    payload = yield from _seal_payload(body.data("Data"))
    has_same_name = body.text("Name") == current.spec.name
    if has_same_name and (yield from _has_same_payload(payload, current.payload)):
        yield Submit(form.update(current.id, version, body.map("Labels")))
        return EMPTY_OK
    spec = form.spec_of(body)
    is_current = spec.name == current.spec.name and version == current.version
    other = (yield from _find_version(spec, payload)) if is_current else None
    if other is None:
        raise managers_refusal("only updates to Labels are allowed")
    yield Submit(form.update(other.id, other.version, spec.labels, spec.name))
    return EMPTY_OK


def _has_same_payload(payload: Sealed | None, current: Sealed | None) -> Generator[Any, Any, bool]:
    """Whether the request has no payload, or a payload that equals ``current``."""
    if payload is None or current is None:
        return payload is None
    if payload.key_id == current.key_id:  # digests of different keys cannot be compared
        return payload.digest == current.digest
    return hmac.compare_digest((yield OpenSealed(payload)), (yield OpenSealed(current)))


def remove(kind: Kind, request: HttpRequest, reference: str) -> Conversation:
    """Remove an unused secret or config."""
    current = yield Read(lookup_query(kind, reference))
    yield Submit(FORMS[kind].remove(current.id))
    return NO_CONTENT


def _routes(kind: Kind, list_handler: Handler, inspect_handler: Handler) -> tuple[Route, ...]:
    path = f"/{kind}s"
    return (
        Route("GET", path, list_handler),
        Route("POST", f"{path}/create", partial(create, kind)),
        Route("GET", f"{path}/{{id}}", inspect_handler),
        Route("POST", f"{path}/{{id}}/update", partial(update, kind)),
        Route("DELETE", f"{path}/{{id}}", partial(remove, kind)),
    )


ROUTES: tuple[Route, ...] = (
    *_routes("secret", list_secrets, inspect_secret),
    *_routes("config", list_configs, inspect_config),
)
