"""Turns a stack into the one request that creates or updates it.

This module does the slow work of decrypting payloads to compare them and of asking registries for
digests. :mod:`pyswarm._core.node.handlers.stacks` derives the steps from the results. If the swarm
changed meanwhile, the deployment starts over.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, Literal, TypeVar, cast, get_args

import attrs
import trio

from pyswarm import compose
from pyswarm._api.sdk.backends.protocols import ComparesSecrets, StoreBackend, supports
from pyswarm._api.sdk.workloads.pinning import pin_image
from pyswarm._base.arguments import check_type
from pyswarm._base.steps import SERVICE_COST, STEP_OBJECTS, Steps, compute
from pyswarm._core.node.handlers import stack_rules
from pyswarm._core.node.handlers.batch import PAYLOADS_BYTES_MAX
from pyswarm._core.node.handlers.control import payload_size
from pyswarm._core.node.handlers.rotations import by_name, current_version
from pyswarm._core.node.handlers.stack_record import undo_plan
from pyswarm._core.node.handlers.stack_undo import inverse_steps
from pyswarm._core.node.handlers.stacks import (
    PAYLOAD_KINDS,
    SERVICE_STEPS,
    ChosenVersion,
    Payload,
    deployment_steps,
    is_equivalent_spec,
    next_name,
    unapplied_network_changes,
    versions,
    with_autoscaled_replicas,
    with_chosen_versions,
    with_force_count,
)
from pyswarm._core.store import Reader
from pyswarm._io.failures.errorgroups import first_error
from pyswarm._io.loops.thread import run_blocking
from pyswarm._io.registry.dockerconfig import docker_credentials
from pyswarm._io.registry.resolver import keep_pinned
from pyswarm.compose import Stack
from pyswarm.compose.docker_form import DROPPED_BY_DOCKER
from pyswarm.compose.stack import Kind as ObjectKind
from pyswarm.compose.variables import USE_COMPOSE, Dialect
from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound, Unimplemented
from pyswarm.model import ServiceSpec
from pyswarm.model.images import ImageReference
from pyswarm.model.objects import ENCRYPTED_OPTION
from pyswarm.model.requests import CreateConfig, CreateSecret, Step, Together
from pyswarm.model.settings.references import with_container
from pyswarm.secretstore import Kind, Sealer

T = TypeVar("T")

REGISTRY_LOOKUPS_MAX = 8  # concurrent registry lookups
ONE_FILE = (str, os.PathLike)
Files = str | os.PathLike[str] | Sequence[str | os.PathLike[str]] | Stack
"""One stack file, several files of which later ones override earlier ones, or a stack that was
already loaded."""


async def read_stack(
    name: str,
    files: Files,
    env: Mapping[str, str] | None = None,
    dialect: Dialect | None = None,
    profiles: Sequence[str] | None = None,
) -> Stack:
    """Read the stack. ``env`` defaults to this process's environment. Raises
    ``InvalidArgument``."""
    if isinstance(files, Stack):
        if files.name != name:
            raise InvalidArgument(f"the stack was read as {files.name!r}, not as {name!r}")
        if dialect not in (None, "stack") or profiles is not None:
            raise InvalidArgument(
                "the stack has been read already, so dialect and profiles cannot be applied",
                hint="pass them to load_stack",
            )
        if _cost(files) > STEP_OBJECTS:
            await run_blocking(compose.check_stack, files, stack_rules.RULES)
        else:
            compose.check_stack(files, stack_rules.RULES)
        return files
    is_many = isinstance(files, Iterable) and not isinstance(files, ONE_FILE)
    listed: list[Any] = list(cast("Iterable[Any]", files)) if is_many else [files]
    for path in listed:
        check_type("files", path, str | bytes | os.PathLike, "a path, a list of paths or a Stack")
    check_type("env", env or {}, Mapping, "a dict of strings")
    paths = [os.fspath(path) for path in listed]
    variables = dict(os.environ if env is None else env)

    def load() -> Stack:
        return compose.load_stack(
            name,
            paths,
            env=variables,
            rules=stack_rules.RULES,
            dialect=dialect,
            profiles=profiles,
        )

    return await run_blocking(load)


def _cost(stack: Stack) -> int:
    """Return the cost in objects of comparing or checking a stack."""
    parts = stack.services, stack.networks, stack.secrets, stack.configs
    return SERVICE_COST * sum(map(len, parts))


async def _ask(backend: StoreBackend, stack: Stack, question: Callable[[Reader], T]) -> T:
    """Run a query that compares a stack with the swarm, whose other objects it may read too."""

    def read(view: Reader) -> Steps[T]:
        others = backend.store.count("service")  # a question to a mirror would fetch them all
        return compute(_cost(stack) + others, question, view)

    return await backend.read_in_steps(read)


@attrs.frozen
class StackDraft:
    """The steps that deploy a stack, the steps that undo them, and the warnings about it."""

    stack: str
    steps: tuple[Step, ...]
    undo_steps: tuple[Step, ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def request(self) -> Together:
        """All steps as one request. If no service changes, the stack keeps its previous undo
        steps."""
        if not any(isinstance(step, SERVICE_STEPS) for step in self.steps):
            return Together(self.steps)
        return Together(self.steps, self.stack, self.undo_steps)

    def within_limit(self) -> StackDraft:
        """Return the draft, without the payloads of its undo steps and with a warning if they would
        make the request too large."""
        if payload_size(self.request) <= PAYLOADS_BYTES_MAX:
            return self
        undo_steps, names = list(self.undo_steps), []
        for index, step in enumerate(self.undo_steps):
            if isinstance(step, CreateSecret | CreateConfig) and step.payload is not None:
                undo_steps[index] = attrs.evolve(step, payload=None)
                names.append(step.spec.name)
        if not names:
            return self
        warning = (
            f"a rollback cannot restore {', '.join(names)}, because this deployment creates and "
            f"removes over {PAYLOADS_BYTES_MAX:,} bytes of secrets and configs"
        )
        return attrs.evolve(self, undo_steps=tuple(undo_steps), warnings=(*self.warnings, warning))


ResolveImage = Literal["always", "changed", "never"]
"""When a tag is resolved at the registry: at each deployment, only if the file names a different
image than before, or never."""


async def with_credentials(stack: Stack) -> Stack:
    """Return ``stack`` with the docker CLI's registry credentials of this user, for the services
    whose registries need them."""
    images = {
        name: spec.task.container.image
        for name, spec in stack.services.items()
        if spec.task.container is not None
    }
    credentials, warnings = await docker_credentials(images.values(), os.environ)
    services = {}
    for name, spec in stack.services.items():
        image = images.get(name, "")
        auth = credentials.get(ImageReference.parse(image).domain, "") if image else ""
        services[name] = with_auth(spec, auth) if auth else spec
    return attrs.evolve(stack, services=services, warnings=(*stack.warnings, *warnings))


def with_auth(spec: ServiceSpec, auth: str) -> ServiceSpec:
    """Return ``spec`` with these registry credentials."""
    return with_container(spec, registry_auth=auth) if spec.task.container is not None else spec


def _keep_registry_auth(spec: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
    """Return ``spec`` with the credentials that the service has, if none are given."""
    new, existing = spec.task.container, current.task.container
    if new is None or existing is None or new.registry_auth:
        return spec
    return with_auth(spec, existing.registry_auth) if existing.registry_auth else spec


async def draft_deployment(
    backend: StoreBackend,
    stack: Stack,
    *,
    prune: bool,
    resolve_image: ResolveImage = "changed",
    is_preview: bool = False,
    ordered: bool = False,
) -> StackDraft:
    """Return the steps from the swarm's current state to ``stack``. Raises ``NotFound`` for missing
    external objects, ``InvalidArgument`` for invalid payloads. A preview assumes that a secret
    which it cannot compare is unchanged.
    """
    if resolve_image not in get_args(ResolveImage):
        raise InvalidArgument(f"resolve_image must be always, changed or never: {resolve_image!r}")
    if resolve_image == "always" and backend.images is None:
        raise FailedPrecondition(
            "the images cannot be resolved again, because this manager has no image resolver",
            hint="use a daemon that has a container engine, or call services.resolve_images() in "
            "the manager's program; otherwise omit the option, and name the images by digest",
        )
    if ordered and not supports(backend, "start_order"):
        raise Unimplemented(
            "a Docker swarm does not let services wait for others, so ordered= is not supported",
            hint="update the services one by one, and wait for each",
        )
    chosen = await _choose_versions(backend, stack, is_preview)
    if stack.docker_services:
        stack = await _ask(backend, stack, partial(_keep_docker_deployed_services, stack, chosen))
    warnings = [*stack.warnings, *_start_order_warnings(backend, stack)]
    warnings += [
        f"{kind} {name} keeps its rotated version {version.name}, because the files have content "
        "that was replaced; rotate it again to return to that content"
        for (kind, name), version in chosen.items()
        if version.is_rotated
    ]
    warnings += [
        text for network in stack.networks.values() for text in backend.ignored_settings(network)
    ]

    def read_current(view: Reader) -> list[tuple[ServiceSpec, ServiceSpec | None]]:
        _check_external(view, stack)
        pairs = []
        for name, spec in stack.services.items():
            current = view.by_name("service", name)
            wanted = with_chosen_versions(view, spec, chosen)
            if current is not None:
                wanted = with_force_count(_keep_registry_auth(wanted, current.spec), current.spec)
            pairs.append((wanted, current.spec if current else None))
        return pairs

    pinned: dict[str, ServiceSpec] = {}
    spec_pairs = await _ask(backend, stack, read_current)
    unprepared = iter(spec_pairs)

    async def prepare() -> None:
        for spec, current in unprepared:
            await trio.lowlevel.checkpoint()
            pinned[spec.name], image_warnings = await pin_image(
                backend,
                spec,
                current=current,
                force_resolve=resolve_image == "always",
                resolve=resolve_image != "never",
            )
            warnings.extend(image_warnings)

    with first_error():
        async with trio.open_nursery() as nursery:
            for _ in spec_pairs[:REGISTRY_LOOKUPS_MAX]:
                nursery.start_soon(prepare)
    services = {name: pinned[name] for name in stack.services}

    # A preview shows the tasks that the deployment replaces in the end.
    awaits_jobs = supports(backend, "start_order") and not is_preview

    def decide(view: Reader) -> StackDraft:
        for error in _missing_protections(view, stack):
            if not is_preview:
                raise error
            warnings.append(f"{error.message}, so a deployment is refused")
        for name, setting in unapplied_network_changes(view, stack):
            problem = f"network {name} already exists and is left unchanged, without {setting}"
            advice = "give it another name, or remove the stack first"
            warnings.append(f"{_located(stack, 'network', name, problem)}; {advice}")
        wanted = {name: _keep_replicas(view, stack, spec) for name, spec in services.items()}
        steps = deployment_steps(
            view, stack, wanted, chosen, prune=prune, ordered=ordered, awaits_jobs=awaits_jobs
        )
        distinct = tuple(dict.fromkeys(warnings))  # a mirror may call this function repeatedly
        draft = StackDraft(stack.name, steps, inverse_steps(view, steps), distinct)
        return draft.within_limit()

    return await _ask(backend, stack, decide)


def _missing_protections(view: Reader, stack: Stack) -> Iterator[FailedPrecondition]:
    """Yield an error for each existing network that is less protected than the files ask for."""
    for name, wanted in stack.networks.items():
        if (network := view.by_name("network", name)) is None:
            continue
        for word, is_wanted, is_present in (
            ("encrypted", ENCRYPTED_OPTION in wanted.driver_options, network.is_encrypted),
            ("internal", wanted.internal, network.spec.internal),
        ):
            if is_wanted and not is_present:
                problem = f"network {name} already exists, and is not {word}"
                hint = "a network cannot be changed: give it another name, or remove the stack"
                yield FailedPrecondition(_located(stack, "network", name, problem), hint=hint)


def _keep_replicas(view: Reader, stack: Stack, spec: ServiceSpec) -> ServiceSpec:
    """Return ``spec`` with the replicas that an autoscaler chose, unless the files name any."""
    current = view.by_name("service", spec.name)
    if current is None or spec.name not in stack.default_replicas:
        return spec
    return with_autoscaled_replicas(spec, current)


def _keep_docker_deployed_services(
    stack: Stack, chosen: Mapping[tuple[Kind, str], ChosenVersion], view: Reader
) -> Stack:
    """Leave alone the services that ``docker stack deploy`` created from the same files.

    Docker drops keys that pyswarm reads, such as ``tmpfs``. Switching between the two tools must
    not restart such a service, so the keys take effect with its next change. Only pyswarm records
    an undo plan, so a stack with an undo plan was not deployed by Docker.
    """
    if undo_plan(view, stack.name) is not None:
        return stack
    services, warnings = dict(stack.services), list(stack.warnings)
    for name, spec in stack.docker_services.items():
        current = view.by_name("service", name)
        if current is None:
            continue
        wanted = _keep_registry_auth(with_chosen_versions(view, spec, chosen), current.spec)
        wanted = with_force_count(keep_pinned(wanted, current.spec) or wanted, current.spec)
        if is_equivalent_spec(_keep_replicas(view, stack, wanted), current.spec):
            services[name] = spec
            warnings.append(
                f"{name} stays as docker stack deploy created it, without the keys that it drops "
                f"({', '.join(DROPPED_BY_DOCKER)}); to apply them now, {USE_COMPOSE}"
            )
    return attrs.evolve(stack, services=services, warnings=tuple(warnings))


def _start_order_warnings(backend: StoreBackend, stack: Stack) -> Iterator[str]:
    """Yield a warning for each service that should start after others, if the swarm cannot do
    that."""
    for name in () if supports(backend, "start_order") else stack.after:
        problem = f"{name} starts at once: a Docker swarm does not let services wait for others"
        yield _located(stack, "service", name, problem)


def _located(stack: Stack, kind: ObjectKind, name: str, problem: str) -> str:
    """Return ``problem`` with the file and line that define an object, if they are known."""
    location = stack.places.get((kind, name))
    return location.refuse(problem).message if location is not None else problem


def _check_external(view: Reader, stack: Stack) -> None:
    for external in stack.external:
        kind, name = external.kind, external.name
        if by_name(view, kind, name) or (kind == "network" and view.network(name)):
            continue
        hint = f"create it first: the file calls this {kind} external"
        error = external.place.refuse(f"{kind} {name} is not in the swarm", hint)
        raise NotFound(error.message, hint=hint, details=error.details)


# -- choosing the version of each secret and config


async def _choose_versions(
    backend: StoreBackend, stack: Stack, is_preview: bool
) -> dict[tuple[Kind, str], ChosenVersion]:
    chosen = {}
    for kind in PAYLOAD_KINDS:
        specs: Mapping[str, Any] = stack.secrets if kind == "secret" else stack.configs
        payloads = stack.secret_data if kind == "secret" else stack.config_data
        taken = [*specs]
        for name, spec in specs.items():
            try:
                version = await _choose_version(
                    backend, stack, kind, spec, payloads.get(name), taken, is_preview
                )
            except InvalidArgument as error:
                error.details |= {"kind": kind, "name": name}
                raise
            chosen[kind, name] = version
            if version.is_new:
                taken.append(version.name)
    return chosen


async def _choose_version(
    backend: StoreBackend,
    stack: Stack,
    kind: Kind,
    spec: Any,
    payload: bytes | None,
    taken: list[str],
    is_preview: bool,
) -> ChosenVersion:
    """Return the latest version with the same payload, the version to which that payload was
    rotated, or a new version."""
    stack_rules.check_content(kind, spec, payload)
    existing = await backend.read(lambda view: versions(view, kind, spec.name, taken, stack))
    rotated, same = await _rotated_from(backend, existing, payload), None
    for version in existing:
        if await _is_same(backend, version, spec, payload):
            same = version
            break
    candidates = [version for version in existing if version is same or version in rotated]
    if found := await backend.read(lambda view: current_version(view, kind, candidates)):
        is_deployed = found is same and not is_preview
        return ChosenVersion(found.spec.name, is_rotated=found is not same, is_deployed=is_deployed)
    if (
        is_preview
        and kind == "secret"
        and payload is not None
        and _is_incomparable(backend, existing)
    ):
        return ChosenVersion(existing[0].spec.name)
    name = await backend.read(lambda view: next_name(view, kind, spec.name, taken, stack))
    sealed = None if payload is None else await backend.seal(payload)
    return ChosenVersion(name, is_new=True, sealed=sealed)


async def _rotated_from(
    backend: StoreBackend, existing: Sequence[Payload], payload: bytes | None
) -> list[Payload]:
    """Return the versions by which rotations have replaced ``payload``, since a deployment last
    changed it."""
    rotated = list(takewhile(lambda version: version.predecessors, existing))
    if not rotated or payload is None:
        return []
    # Each digest was made with the sealing key of its time.
    swarm = await backend.read(lambda view: view.swarm)
    sealer = Sealer(swarm.sealing_keys)
    digests = {sealer.digest(payload, key.id) for key in sealer.keys}
    digests |= {hmac.digest(key, payload, "sha256") for key in swarm.inherited_digest_keys}
    return [one for one in rotated if one.predecessors and digests & {*one.predecessors.digests}]


async def _is_same(
    backend: StoreBackend, existing: Payload, spec: Any, payload: bytes | None
) -> bool:
    """Return whether a version has this payload, and the same spec apart from name and labels."""
    if attrs.evolve(existing.spec, name=spec.name, labels=spec.labels) != spec:
        return False
    if payload is None:
        return existing.payload is None
    return await backend.has_payload(existing, payload)


async def compare_secrets(backend: StoreBackend, stack: Stack) -> None:
    """If the swarm does not reveal secrets, ask it to compare them with those of the stack, so that
    unchanged secrets are recognized."""
    if not isinstance(backend, ComparesSecrets):
        return
    for name, payload in stack.secret_data.items():
        for secret in await backend.read(partial(_secret_versions, name, stack)):
            if await backend.has_payload(secret, payload) or await backend.compare(secret, payload):
                break


async def unknown_secrets(backend: StoreBackend, stack: Stack) -> tuple[str, ...]:
    """Return a warning for each secret that cannot be compared without a write."""
    warnings = []
    for name in stack.secret_data:
        existing = await backend.read(partial(_secret_versions, name, stack))
        if _is_incomparable(backend, existing):
            problem = f"whether secret {name} changes is not known before it is deployed"
            description = _located(stack, "secret", name, problem)
            warnings.append(
                f"{description}; Docker never returns secret data, so it is assumed not to"
            )
    return tuple(warnings)


def _is_incomparable(backend: StoreBackend, existing: Sequence[Any]) -> bool:
    """Return whether a secret has versions, none of which can be compared without a write."""
    if not existing or not isinstance(backend, ComparesSecrets):
        return False
    return not any(backend.is_known(secret) for secret in existing)


def _secret_versions(name: str, stack: Stack, view: Reader) -> list[Any]:
    return versions(view, "secret", name, stack.secrets, stack)
