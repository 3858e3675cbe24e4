"""Loads the files of a stack as a :class:`~pyswarm.compose.Stack`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from os import PathLike, fsdecode
from typing import Any, get_args

import attrs

from pyswarm._base.arguments import as_tuple, check_type
from pyswarm.compose import local, resources
from pyswarm.compose.entry import Diagnostics, Entry, Severity
from pyswarm.compose.envfiles import FILE_KEYS
from pyswarm.compose.files import FILE, ProjectFiles, Read
from pyswarm.compose.mounts import BaseDirectories, parent_directory
from pyswarm.compose.normalize import normalize, select_profiles, without_dropped_keys
from pyswarm.compose.order import start_dependencies
from pyswarm.compose.resources import SOURCES, SharedResource
from pyswarm.compose.rules import Rules, constraint_errors, violations
from pyswarm.compose.services import DEFAULT_NETWORK, HAS_MISTAKES, PREDEFINED_NETWORKS
from pyswarm.compose.specs import Origin, StackContext, check_uses, spec_of
from pyswarm.compose.stack import External, Kind, Stack
from pyswarm.compose.variables import CHOOSE_DIALECT, Dialect
from pyswarm.compose.writer import merged_document
from pyswarm.errors import InvalidArgument
from pyswarm.model.encoding.serializable import Json
from pyswarm.model.settings.references import reference_parts, references
from pyswarm.model.specs import ServiceSpec
from pyswarm.model.strings import abridged


def load_stack(
    name: str,
    files: str | PathLike[str] | Sequence[str | PathLike[str]],
    *,
    env: Mapping[str, str] | None = None,
    read: Read | None = None,
    folder: str = "",
    rules: Rules | None = None,
    dialect: Dialect | None = None,
    profiles: Sequence[str] | None = None,
    require_contents: bool = True,
) -> Stack:
    """Load the stack ``name`` from its files. A later file adds to earlier files and overrides
    them.

    ``env`` has the variables that files may use, and ``read`` returns a file's content by its path.
    They default to this process's environment and to the files on disk. Relative paths are resolved
    against ``folder``, the absolute path of the first file's directory, which is required if you
    pass ``read`` and the files' own paths are relative. With ``rules``, anything that a swarm
    would refuse is reported as a mistake too. Raises one :class:`~pyswarm.errors.InvalidArgument`
    with a line for each mistake (``FILE:LINE: path: …``); ``details["mistakes"]`` has them as data.

    ``dialect`` decides whether env files, ``.env`` and nested variables are read as
    ``docker stack deploy`` or as ``docker compose`` reads them. Without it, the former applies, and
    a variable for which the two differ is a mistake. ``profiles`` are the active profiles, which
    default to the list in the variable ``COMPOSE_PROFILES``. Without ``require_contents``, a secret
    or config whose content cannot be read is a warning, and the stack cannot be deployed.
    """
    paths = _paths(files)
    project = _read(paths, env, read, folder, dialect, profiles, name)
    as_docker = _as_docker_reads(project)
    normalize(project)
    locations = [mistake.details["at"] for mistake in project.notes.mistakes.values()]
    if any(not at or (at in FILE and at not in project.raw) for at in locations):
        project.notes.check(paths)  # a whole section is missing, which would cause more mistakes
    stack = _assemble(name, project, paths, require_contents)
    if rules is not None:
        _apply_rules(rules, stack, project)
    project.notes.check(paths)
    if as_docker is None:
        return stack
    normalize(as_docker)
    docker_stack = _assemble(name, as_docker, paths, require_contents)
    other = {
        key: spec for key, spec in docker_stack.services.items() if spec != stack.services[key]
    }
    return attrs.evolve(stack, docker_services=other)


def _as_docker_reads(project: ProjectFiles) -> ProjectFiles | None:
    """Return the files without the keys that ``docker stack deploy`` drops, or None if that makes
    no difference."""
    raw = without_dropped_keys(project.raw)
    if project.notes.dialect == "compose" or raw["services"] == project.raw.get("services", {}):
        return None
    return attrs.evolve(project, raw=raw)


def _active_profiles(profiles: Sequence[str] | None, project: ProjectFiles) -> Sequence[str]:
    if profiles is None:
        return [part.strip() for part in project.notes.env.get("COMPOSE_PROFILES", "").split(",")]
    return [profiles] if isinstance(profiles, str) else profiles


def _apply_rules(rules: Rules, stack: Stack, project: ProjectFiles) -> None:
    """Collect the violations of ``rules``. A service with mistakes has no spec, so only its
    constraints are checked."""
    origins = {key: Origin(entries) for key, entries in project.origins.items()}
    for key, raw in project.raw.get("services", {}).items():
        if f"{stack.name}_{key}" not in stack.services:
            texts = raw.get("deploy", {}).get("placement", {}).get("constraints", ())
            for error in constraint_errors(texts, origins[key], rules):
                project.notes.mistake(error)
    full = {f"{stack.name}_{key}": origin for key, origin in origins.items()}
    for error in violations(stack, rules, full):
        project.notes.mistake(error)


def merge_files(
    files: str | PathLike[str] | Sequence[str | PathLike[str]],
    *,
    env: Mapping[str, str] | None = None,
    read: Read | None = None,
    folder: str = "",
    dialect: Dialect | None = None,
    profiles: Sequence[str] | None = None,
) -> dict[str, Json]:
    """Merge the files into one document of plain data, from which :func:`load_stack` loads the same
    stack.

    Variables are replaced and paths are absolute. Arguments and errors are the same as for
    :func:`load_stack`.
    """
    paths = _paths(files)
    project = _read(paths, env, read, folder, dialect, profiles)
    normalize(project)
    project.notes.check(paths)
    return merged_document(project.raw, project.base)


def _paths(files: object) -> tuple[str, ...]:
    paths = as_tuple(files)
    for path in paths:
        check_type("files", path, str | bytes | PathLike, "a path or a list of paths")
    return tuple(map(fsdecode, paths))


def _read(
    files: Sequence[str],
    env: Mapping[str, str] | None,
    read: Read | None,
    folder: str,
    dialect: Dialect | None,
    profiles: Sequence[str] | None,
    name: str = "",
) -> ProjectFiles:
    if not files:
        raise InvalidArgument("a stack needs a file")
    if dialect not in (None, *get_args(Dialect)):
        raise InvalidArgument(f"the dialect must be 'stack' or 'compose', not {dialect!r}")
    env = local.variables(env)
    if read is None:
        read, folder = local.read_file, folder or local.folder_of(files[0])
    home = env.get("HOME", env.get("USERPROFILE", ""))  # Windows sets only the latter
    base = BaseDirectories(folder or parent_directory(files[0]), home)
    read = cache(read)

    def read_as(dialect: Dialect) -> ProjectFiles:
        project = ProjectFiles.of_project(base, Diagnostics(env, dialect), read, name=name)
        for file in files:
            project.add(file)
        select_profiles(project.raw.get("services", {}), _active_profiles(profiles, project))
        project.read_env_files()
        return project

    project = read_as(dialect or "stack")
    if dialect is None and not project.notes.mistakes:
        for entry, what in _differences(project, read_as("compose"), files[0]):
            problem = f"docker stack deploy and docker compose read {what} differently"
            entry.note(entry.refuse(problem, CHOOSE_DIALECT))
    return project


def _differences(
    stack: ProjectFiles, compose: ProjectFiles, file: str
) -> Iterator[tuple[Entry, str]]:
    """Yield where variables have other values in the two dialects. A value that Compose rejects has
    only one meaning. Values may be secret, so they are never shown."""
    is_found = False
    for location, entry in stack.notes.substituted.items():
        if entry.value != compose.notes.substituted.get(location, entry).value:
            is_found = True
            yield entry, "the variables in this value"
    if is_found:
        return  # the rest would report them again
    services = stack.raw.get("services", {})
    for key, service in compose.raw.get("services", {}).items():
        if key not in services:
            yield Entry(None, file, "services", stack.notes), "COMPOSE_PROFILES"
            continue
        for section in FILE_KEYS.values():
            own = services[key].get(section, {})
            if names := [n for n, value in service.get(section, {}).items() if own.get(n) != value]:
                yield stack.origins[key][-1], f"{abridged(names)} in its {section}"


def _assemble(
    name: str, project: ProjectFiles, files: tuple[str, ...], require_contents: bool
) -> Stack:
    """Return the stack of all files; mistakes are collected."""
    raw, services = project.raw, project.raw.get("services", {})
    top = Entry(None, files[0], "", project.notes)
    if not services and not project.notes.mistakes:
        top.warn("the file defines no services", "add one under 'services:'")
    defined_networks = {DEFAULT_NETWORK: {"entry": top}, **raw.get("networks", {})}
    shared = StackContext(
        name,
        networks=resources.resolve_resources(defined_networks, name),
        volumes=resources.resolve_resources(raw.get("volumes", {}), name),
        secrets=resources.resolve_resources(raw.get("secrets", {}), name),
        configs=resources.resolve_resources(raw.get("configs", {}), name),
        base=project.base,
        read=lambda path, entry: project.content(project.base.path(path), entry),
    )
    order = start_dependencies(services)
    specs = {}
    for key in order:
        origin = Origin(project.origins[key])
        if HAS_MISTAKES in services[key]:
            check_uses(key, services[key], origin, shared)
            continue
        with origin.find().collecting_errors():
            specs[key] = spec_of(key, services[key], origin, shared)
    used = {network.target for spec in specs.values() for network in spec.task.networks}
    networks = _objects_to_create(
        network for network in shared.networks.values() if network.name in used
    )
    secrets, configs = (
        _objects_to_create(shared.secrets.values()),
        _objects_to_create(shared.configs.values()),
    )
    full = {key: f"{name}_{key}" for key in services}
    places: dict[tuple[Kind, str], Entry] = {
        **{("network", key): resource.entry for key, resource in networks.items()},
        **{("secret", key): resource.entry for key, resource in secrets.items()},
        **{("config", key): resource.entry for key, resource in configs.items()},
        **{("service", full[key]): project.origins[key][0] for key in specs},
    }
    return Stack(
        name=name,
        networks={key: resources.network_spec(resource) for key, resource in networks.items()},
        secrets={key: resources.secret_spec(resource) for key, resource in secrets.items()},
        configs={key: resources.config_spec(resource) for key, resource in configs.items()},
        services={full[key]: spec for key, spec in specs.items()},
        secret_data=_payloads(secrets, project, require_contents),
        config_data=_payloads(configs, project, require_contents),
        external=tuple(_external(specs.values(), shared)),
        after={
            full[key]: {full[dependency]: until for dependency, until in waited.items()}
            for key, waited in order.items()
            if waited
        },
        warnings=project.notes.warnings,
        files=files,
        places=places,
        default_replicas=tuple(
            full[key] for key in specs if "replicas" not in services[key].get("deploy", {})
        ),
    )


def _objects_to_create(found: Iterable[SharedResource]) -> dict[str, SharedResource]:
    """Return the objects to create, by full name."""
    return {resource.name: resource for resource in found if not resource.external}


def _external(specs: Iterable[ServiceSpec], shared: StackContext) -> Iterator[External]:
    """Yield the objects that services use and the files do not define."""
    used: set[tuple[Kind, str]] = set()
    for spec in specs:
        used |= {("network", network.target) for network in spec.task.networks}
        used |= {(kind, name) for kind, _, name, _ in map(reference_parts, references(spec.task))}
    kinds: tuple[tuple[Kind, Mapping[str, SharedResource]], ...] = (
        ("network", shared.networks),
        ("secret", shared.secrets),
        ("config", shared.configs),
    )
    for kind, known in kinds:
        for resource in known.values():
            is_predefined = kind == "network" and resource.name in PREDEFINED_NETWORKS
            if resource.external and (kind, resource.name) in used and not is_predefined:
                yield External(kind, resource.name, resource.entry)


def _payloads(
    found: Mapping[str, SharedResource], files: ProjectFiles, is_required: bool
) -> dict[str, bytes]:
    """Return the contents of secrets or configs, except for contents that a driver provides."""
    contents = {}
    for name, resource in found.items():
        with resource.entry.collecting_errors():
            source = _source(resource)
            try:
                contents[name] = _payload(resource, source, files)
            except InvalidArgument as error:
                if is_required:
                    raise
                files.notes.warn(error, "no content", Severity.NORMAL)
    return {name: content for name, content in contents.items() if content is not None}


def _source(resource: SharedResource) -> str:
    """Return the key that provides the content. Raises an error unless there is exactly one."""
    sources = [source for source in SOURCES if source in resource.raw]
    if len(sources) != 1:
        problem = (
            " and ".join(map(repr, sources)) + " contradict" if sources else "there is no 'file'"
        )
        raise resource.entry.refuse(
            problem, "give one of file, content, environment; or external: true"
        )
    return sources[0]


def _payload(resource: SharedResource, source: str, files: ProjectFiles) -> bytes | None:
    raw: Mapping[str, Any] = resource.raw
    entry = Origin((resource.entry,)).find(source)
    match source:
        case "file":
            return files.content(files.base.path(raw["file"]), entry)
        case "content":
            content: str = raw["content"]
            return content.encode()
        case "environment":
            if raw["environment"] not in files.notes.env:
                raise entry.refuse(f"variable {raw['environment']} is not set")
            return files.notes.env[raw["environment"]].encode()
    return None
