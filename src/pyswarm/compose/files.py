"""Reads the files of a stack according to the tables of keys (see ``keys``), and merges them key by
key.

``extends`` and ``include`` are resolved while a file is read, so each file that they name keeps its
own folder for relative paths.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import attrs

from pyswarm._base.document import MappingNode, ScalarNode, read_documents
from pyswarm._base.document.reader import SIZE_MAX
from pyswarm.compose import resources
from pyswarm.compose.dotenv import parse_dotenv
from pyswarm.compose.entry import OWN_PREFIX, REPLACING, Diagnostics, Entry
from pyswarm.compose.envfiles import (
    FILE_KEYS,
    EnvFile,
    anchor_env_files,
    overridden_by,
    read_variables,
)
from pyswarm.compose.keys import IgnoredKey, Key, Keys, RejectedKey, merge_each, merge_values
from pyswarm.compose.mounts import BaseDirectories, VolumeUse, parent_directory
from pyswarm.compose.resources import undefined_error
from pyswarm.compose.services import HAS_MISTAKES, SERVICE, ObjectUse
from pyswarm.compose.values import name, one_or_more, text
from pyswarm.compose.variables import Dialect, Variables, layered
from pyswarm.errors import InvalidArgument
from pyswarm.model.labels import FrozenDict

Read = Callable[[str], bytes]  # returns a file's content by its path, or raises :class:`OSError`

NESTING_MAX = 30  # levels of ``extends`` and ``include``; real files have two or three
SECTIONS = ("services", "networks", "volumes", "secrets", "configs")

_versions = re.compile(r"[23](?:\.[0-9]+)?")


def _version(entry: Entry) -> str:
    version = text(entry).strip()
    if version and not _versions.fullmatch(version):
        raise entry.refuse(f"version {version} is not 2.x or 3.x", "leave the line out")
    return version


@attrs.frozen
class Include:
    """One entry of ``include``: the files of another project."""

    paths: tuple[str, ...]
    folder: str
    env_files: tuple[str, ...]
    entry: Entry


INCLUDE: Keys = {
    "path": Key(one_or_more),
    "project_directory": Key(name),
    "env_file": Key(one_or_more),
}


def _includes(entry: Entry) -> list[Include]:
    includes = []
    for item in entry.entries():
        raw: dict[str, Any] = (
            {"path": (name(item),)} if item.value.__class__ is ScalarNode else item.fields(INCLUDE)
        )
        if not raw.get("path"):
            raise item.refuse("'path' is missing")
        folder = raw.get("project_directory", "")
        includes.append(Include(raw["path"], folder, raw.get("env_file", ()), item))
    return includes


def _services(entry: Entry) -> dict[str, dict[str, Any]]:
    services = {}
    for key, child in entry.named().items():
        before = entry.notes.refusals
        raw = {} if child.is_null else child.attempt(lambda at: at.fields(SERVICE))
        services[key] = raw or {}
        if raw is not None and entry.notes.dialect == "compose":
            services[key] |= _null_commands(child)
        if entry.notes.refusals > before:
            services[key][HAS_MISTAKES] = True
    return services


def _null_commands(service: Entry) -> dict[str, None]:
    """Return the keys for which Compose takes a null as a value: it restores the image's own."""
    written = {} if service.is_null else service.value
    return {
        key: None
        for key in ("command", "entrypoint")
        if isinstance(written.get(key), ScalarNode) and written[key].is_null
    }


def _merge_service(old: dict[str, Any], new: dict[str, Any], dialect: Dialect) -> dict[str, Any]:
    return merge_values(SERVICE, overridden_by(new, old), new, dialect)


FILE: Keys = {
    "services": Key(_services, merge_each(_merge_service), SERVICE),
    "networks": resources.resource_section(resources.NETWORK, "network"),
    "volumes": resources.resource_section(resources.VOLUME, "volume"),
    "secrets": resources.resource_section(resources.SECRET, "secret"),
    "configs": resources.resource_section(resources.CONFIG, "config"),
    "version": Key(_version),
    "name": IgnoredKey(),
    "include": Key(_includes, keys=INCLUDE),
    "models": RejectedKey("run the model server as a service"),
}


def without_replaced(raw: Any, node: Any) -> Any:
    """Return the earlier values ``raw``, without those that the tags in ``node`` discard."""
    if not isinstance(node, MappingNode):
        return raw
    if isinstance(raw, ObjectUse):
        return attrs.evolve(raw, raw=without_replaced(raw.raw, node))
    if not isinstance(raw, dict):
        return raw
    result = dict(raw)
    for written, value in node.items():
        key = written if written in raw else written.removeprefix(OWN_PREFIX)
        if getattr(value, "tag", ""):
            result.pop(key, None)
        elif key == "extra_hosts" and isinstance(result.get(key), tuple):
            result[key] = _without_hosts(result[key], value)
        elif key in result:
            result[key] = without_replaced(result[key], value)
    return result


def _without_hosts(lines: tuple[str, ...], node: Any) -> tuple[str, ...]:
    named: Mapping[Any, Any] = node if isinstance(node, MappingNode) else {}
    return tuple(line for line in lines if not hasattr(named.get(line.partition(" ")[2]), "tag"))


@attrs.define(eq=False, repr=False)
class ProjectFiles:
    """The merged values of one project's files, and, in ``origins``, the entries in which each
    service is defined."""

    base: BaseDirectories
    notes: Diagnostics
    _read: Read
    _within: tuple[str, ...] = ()  # the files and services through which this project was reached
    raw: dict[str, Any] = attrs.Factory(dict)
    origins: dict[str, tuple[Entry, ...]] = attrs.Factory(dict)
    _extended: dict[str, tuple[Entry, dict[str, Any] | None]] = attrs.Factory(dict)  # by path

    @classmethod
    def of_project(
        cls,
        base: BaseDirectories,
        notes: Diagnostics,
        read: Read,
        within: tuple[str, ...] = (),
        name: str = "",
    ) -> ProjectFiles:
        """Return an empty project, whose variables include its ``.env`` and its ``name`` if the
        dialect provides them."""
        path, env = base.path(".env"), notes.env

        def dotenv() -> dict[str, str]:
            try:
                data = read(path)
            except OSError, LookupError:  # ``read`` may be the ``__getitem__`` of a dict
                return {}
            return parse_dotenv(data, path, env, "compose")

        variables = Variables(env, "stack")
        if notes.dialect == "compose":
            dotenv_values = Entry(None, path, "", notes).attempt(lambda _: dotenv()) or {}
            named = {"COMPOSE_PROJECT_NAME": name} if name else {}
            variables = Variables(layered(named, env, dotenv_values), "compose")
        return cls(base, notes.with_variables(variables), read, within)

    def add(self, file: str, named_by: Entry | None = None) -> None:
        """Read a file, and merge it into the values of the earlier files."""
        entry, raw = self._parse(file, named_by)
        if raw is None:
            return
        for include in raw.pop("include", ()):
            with include.entry.collecting_errors():
                self._include(include, file)
        self.raw = without_replaced(self.raw, entry.value)
        self.origins = {key: self.origins[key] for key in self.raw.get("services", {})}
        written, services = raw.get("services", {}), {}
        for key in written:
            origin = entry.at("services").at(key)
            origins: tuple[Entry, ...] = (origin,)
            services[key] = {HAS_MISTAKES: True}
            with origin.collecting_errors():
                services[key], origins = self._service(key, written, entry, self._within)
            self.origins[key] = (*self.origins.get(key, ()), *origins)
        if "services" in raw:
            raw["services"] = services
        self.raw = merge_values(FILE, self.raw, raw, self.notes.dialect)

    def _parse(self, file: str, named_by: Entry | None) -> tuple[Entry, dict[str, Any] | None]:
        """Return the root of a file and its parsed values. The values are None if the file cannot
        be read or parsed."""
        top = Entry(None, file, "", self.notes)
        if named_by is not None:
            self.notes.count_file(named_by)
        data = (named_by or top).attempt(lambda at: self.content(file, at))
        documents = (
            top.attempt(lambda at: read_documents(data, file, REPLACING, self.notes.mistake))
            if data is not None
            else None
        )
        if documents is None:
            return top, None
        if not documents:
            self.notes.mistake(
                top.refuse("the file is empty", "it needs at least a 'services:' section")
            )
            return top, None
        if len(documents) > 1:
            problem = "a second YAML document begins here, but a stack file has only one"
            hint = "make it a file of its own: -c FILE -c FILE2"
            self.notes.mistake(Entry(documents[1], file, "", self.notes).refuse(problem, hint))
        entry = Entry(documents[0], file, "", self.notes)
        return entry, entry.attempt(lambda at: at.fields(FILE))

    def content(self, path: str, entry: Entry) -> bytes:
        """Return the content of the file ``path``, for which errors are reported at ``entry``."""
        try:
            data = self._read(path)
        except OSError as error:
            reason = (error.strerror or str(error) or "cannot be read").lower()
            raise entry.refuse(f"{path}: {reason}" if entry.path else reason) from None
        if len(data) > SIZE_MAX:
            prefix = f"{path} is " if entry.path else ""
            raise entry.refuse(f"{prefix}larger than {SIZE_MAX >> 20} MiB")
        return data

    def read_env_files(self) -> None:
        """Replace each service's env files by their variables, once all files are merged."""
        for service in self.raw.get("services", {}).values():
            for files, values in FILE_KEYS.items():
                if files in service:
                    service[values] = self._variables(service.pop(files), service.get(values, {}))

    def _variables(
        self, files: Sequence[EnvFile], own: Mapping[str, str | None]
    ) -> dict[str, str | None]:
        """Return the variables of ``files``, merged with the service's ``own``."""
        earlier: dict[str, str] = {}
        merged = dict(own)
        for file in files:
            path = file.base.path(file.path)
            try:
                found = read_variables(self.content(path, file.entry), path, file, own, earlier)
            except InvalidArgument as error:
                if file.required or error.details["file"] == path:
                    self.notes.mistake(error)
                continue
            earlier |= found
            for key, value in found.items():
                if key not in own or (self.notes.dialect == "stack" and key not in file.overridden):
                    merged[key] = value
        return merged

    # -- extends and include

    def _service(
        self, key: str, services: Mapping[str, Any], root: Entry, within: tuple[str, ...]
    ) -> tuple[dict[str, Any], tuple[Entry, ...]]:
        """Return a service's values, merged with the service that it ``extends``, together with
        the entries in which it is defined."""
        service, origin = dict(services[key]), root.at("services").at(key)
        anchor_env_files(service, self.base)
        parent: ObjectUse | None = service.pop("extends", None)
        if parent is None:
            return service, (origin,)
        within = _extend_chain(within, f"{key} in {root.file}", parent.entry)
        other = self
        if "file" in parent.raw:
            path = self.base.path(parent.raw["file"])
            other = ProjectFiles(
                BaseDirectories(parent_directory(path), self.base.home), self.notes, self._read
            )
            other._extended = self._extended
            if path not in self._extended:
                self._extended[path] = other._parse(path, parent.entry)
            root, raw = self._extended[path]
            if raw is None:
                return {HAS_MISTAKES: True}, (origin,)
            services = raw.get("services", {})
        if parent.key not in services:
            raise undefined_error("service", parent.key, services, parent.entry)
        inherited, origins = other._service(parent.key, services, root, within)
        inherited = without_replaced(_resolve_relative(inherited, other.base), origin.value)
        return _merge_service(inherited, service, self.notes.dialect), (*origins, origin)

    def _include(self, include: Include, file: str) -> None:
        """Add the objects of another project, which has its own base directory and its own
        variables."""
        paths = [self.base.path(path) for path in include.paths]
        folder = self.base.path(include.folder) if include.folder else parent_directory(paths[0])
        base, within = (
            BaseDirectories(folder, self.base.home),
            _extend_chain(self._within, file, include.entry),
        )
        if include.env_files:
            env: dict[str, str] = {}
            for path in map(self.base.path, include.env_files):
                data = self.content(path, include.entry)
                env |= parse_dotenv(data, path, self.notes.env, "compose", env)
            variables = Variables(layered(self.notes.env, env), self.notes.dialect)
            other = ProjectFiles(base, self.notes.with_variables(variables), self._read, within)
        else:
            other = ProjectFiles.of_project(base, self.notes, self._read, within)
        for path in paths:
            other.add(path, include.entry)
        for kind in SECTIONS:
            for key, resource in other.raw.get(kind, {}).items():
                resource = _resolve_relative(resource, base, other.notes.env)
                known = self.raw.setdefault(kind, {}).setdefault(key, resource)
                if {**known, "entry": None} != {**resource, "entry": None}:
                    problem = f"another file defines {kind}.{key} differently"
                    raise include.entry.refuse(problem, "rename one of the two")
        self.origins = {**other.origins, **self.origins}


def _extend_chain(within: tuple[str, ...], step: str, entry: Entry) -> tuple[str, ...]:
    """Return the chain of ``extends`` and ``include`` with one more step."""
    if step in within:
        raise entry.refuse(f"this is circular: {' → '.join((*within[within.index(step) :], step))}")
    if len(within) >= NESTING_MAX:
        raise entry.refuse(f"'extends' and 'include' are nested more than {NESTING_MAX} deep")
    return (*within, step)


def _resolve_relative(
    raw: Mapping[str, Any], base: BaseDirectories, env: Mapping[str, str] = FrozenDict()
) -> dict[str, Any]:
    """Return an object from another file, with its relative paths resolved against ``base`` and its
    ``environment`` source resolved from ``env``."""
    resolved = dict(raw)
    if "file" in resolved:
        resolved["file"] = base.path(resolved["file"])
    if isinstance(variable := resolved.get("environment"), str) and variable in env:
        resolved["content"] = env[resolved.pop("environment")]
    if "volumes" in resolved:
        resolved["volumes"] = tuple(
            VolumeUse({**use.raw, "source": base.path(use.raw["source"])}, use.entry)
            if use.raw["type"] == "bind" and use.raw.get("source")
            else use
            for use in resolved["volumes"]
        )
    if "security_opt" in resolved:
        resolved["security_opt"] = tuple(
            attrs.evolve(option, value=base.path(option.value)) if option.is_file else option
            for option in resolved["security_opt"]
        )
    return resolved
