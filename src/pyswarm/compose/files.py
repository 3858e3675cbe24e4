"""Reads the files of a stack by the tables of keys, and merges them key by key."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pyswarm.compose import resources
from pyswarm.compose.entry import Entry, Notes
from pyswarm.compose.envfiles import EnvFile, read_variables
from pyswarm.compose.keys import IgnoredKey, Key, Keys, Refused, merged
from pyswarm.compose.mounts import Base
from pyswarm.compose.services import SERVICE
from pyswarm.compose.values import text
from pyswarm.document import MappingNode, read_documents
from pyswarm.document.reader import SIZE_MAX
from pyswarm.errors import InvalidArgument

Read = Callable[[str], bytes]  # returns a file's content by its path, or raises :class:`OSError`

_version_3 = re.compile(r"3(?:\.[0-9]+)?")


def _version(entry: Entry) -> str:
    version = text(entry).strip()
    if version and not _version_3.fullmatch(version):
        raise entry.refuse(f"version {version} is not for swarms", "leave the line out")
    return version


WRONG = "x-wrong"
"""Marks a service with mistakes of its own, which may cause others."""


def _services(entry: Entry) -> dict[str, dict[str, Any]]:
    found = {}
    for key, one in entry.named().items():
        before = entry.notes.refusals
        said = {} if one.is_null else one.attempt(lambda at: at.fields(SERVICE))
        found[key] = said or {}
        if entry.notes.refusals > before:
            found[key][WRONG] = True
    return found


def _merged_services(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    keys = {**SERVICE, WRONG: IgnoredKey()}
    both = {key: merged(keys, old[key], said) for key, said in new.items() if key in old}
    return {**old, **new, **both}


FILE: Keys = {
    "services": Key(_services, "what runs, by its name: see below", _merged_services, SERVICE),
    "networks": resources.things(resources.NETWORK, "network"),
    "volumes": resources.things(resources.VOLUME, "volume"),
    "secrets": resources.things(resources.SECRET, "secret"),
    "configs": resources.things(resources.CONFIG, "config"),
    "version": Key(_version, "has no effect; must be 3 or 3.x if present"),
    "name": IgnoredKey(),
    "include": Refused("pass the other file too: -c FILE -c FILE2"),
}


REPLACING = ("!override", "!reset")
"""Compose's tags for a value that is not merged into that of an earlier file."""


def clear(said: dict[str, Any], node: MappingNode) -> None:
    """Remove the earlier values that a later file replaces as a whole."""
    for key, value in node.items():
        if getattr(value, "tag", ""):
            said.pop(key, None)
        elif isinstance(value, MappingNode) and isinstance(said.get(key), dict):
            clear(said[key], value)


class Files:
    """The merged values of the files, and the ``origins`` of services in them."""

    def __init__(self, base: Base, env: Mapping[str, str], read: Read) -> None:
        self.base = base
        self.notes: Notes = Notes(env)
        self.said: dict[str, Any] = {}
        self.origins: dict[str, tuple[Entry, ...]] = {}
        self._read = read

    def add(self, file: str) -> None:
        """Read a file, and merge it into the others."""
        top = Entry(None, file, "", self.notes)
        data = top.attempt(lambda at: self.content(file, at))
        documents = (
            top.attempt(lambda at: read_documents(data, file, REPLACING, self.notes.mistake))
            if data is not None
            else None
        )
        if documents is None:
            return
        if not documents:
            self.notes.mistake(top.refuse("the file is empty", "it needs 'services:' at least"))
            return
        if len(documents) > 1:
            hint = "make it a file of its own: -c FILE -c FILE2"
            Entry(documents[1], file, "", self.notes).warn("all from here on is ignored", hint)
        entry = Entry(documents[0], file, "", self.notes)
        said = entry.attempt(lambda at: at.fields(FILE))
        if said is None:
            return
        for key, service in said.get("services", {}).items():
            origin = entry.at("services").at(key)
            self.origins[key] = (*self.origins.get(key, ()), origin)
            if "env_file" in service:
                variables = self._variables(service.pop("env_file"))
                service["environment"] = {**variables, **service.get("environment", {})}
        clear(self.said, documents[0])
        self.said = merged(FILE, self.said, said)

    def content(self, path: str, entry: Entry) -> bytes:
        """Return the content of the file ``path``, which ``entry`` names or stands for."""
        try:
            data = self._read(path)
        except OSError as error:
            reason = (error.strerror or str(error) or "cannot be read").lower()
            raise entry.refuse(f"{path}: {reason}" if entry.path else reason) from None
        if len(data) > SIZE_MAX:
            place = f"{path} is " if entry.path else ""
            raise entry.refuse(f"{place}larger than {SIZE_MAX >> 20} MiB")
        return data

    def _variables(self, files: Sequence[EnvFile]) -> dict[str, str]:
        found: dict[str, str] = {}
        for file in files:
            path = self.base.path(file.path)
            try:
                data = self.content(path, file.entry)
                found.update(read_variables(data, path, self.notes.env))
            except InvalidArgument as error:
                if file.required or error.details["file"] == path:
                    self.notes.mistake(error)
        return found
