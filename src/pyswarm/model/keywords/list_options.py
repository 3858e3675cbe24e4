"""The entries of a spec's lists: how arguments become entries, and which entries they remove.

An argument of a remove option is either a key, which names every entry with that key, or anything
that the add option accepts, which names only the entry that it would add.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeAlias

import attrs

from pyswarm._base.ids import abbreviates
from pyswarm.errors import InvalidArgument
from pyswarm.model.keywords.build import KEYWORDS
from pyswarm.model.keywords.keyword_rules import environment, network, variable_secret
from pyswarm.model.keywords.spec_paths import Path
from pyswarm.model.parse import parse_host, parse_mount, parse_ports
from pyswarm.model.resources import GenericResource
from pyswarm.model.settings.env_secrets import variable_of
from pyswarm.model.settings.references import reference_parts
from pyswarm.model.settings.shares import parse_reservation
from pyswarm.model.specs import Mount, PortConfig, Preference, SecretReference, Ulimit
from pyswarm.model.states import PublishMode

_spaced_operator = re.compile(r"(?<!\s)\s*([=!<>]+)\s*")

# -- from arguments to entries


def text_entries(item: Any) -> tuple[str]:
    """Accept a string that is not empty."""
    if not isinstance(item, str) or not item:
        raise InvalidArgument(f"expected a string, not {item!r}")
    return (item,)


def pair_entries(item: Any) -> tuple[tuple[str, str]]:
    """Parse ``KEY=VALUE`` or a pair."""
    if isinstance(item, str):
        key, _, content = item.partition("=")
        item = (key, content)
    elif isinstance(item, Mapping):
        raise TypeError("a mapping is not a pair")  # unpacking it would yield its keys
    key, content = item
    if not isinstance(key, str) or not isinstance(content, str) or not key:
        raise InvalidArgument(f"expected KEY=VALUE, not {item!r}")
    return ((key, content),)


def variable_entries(item: Any) -> tuple[str, ...]:
    """Parse ``NAME=VALUE``, ``NAME`` or a pair."""
    if isinstance(item, tuple):
        item = environment({item[0]: item[1]})[0]
    if not isinstance(item, str) or not item.partition("=")[0]:
        raise InvalidArgument(f"expected NAME=VALUE, not {item!r}")
    return (item,)


def secret_variable(item: Any) -> SecretReference:
    """Parse ``VARIABLE=SECRET``, or a pair of a variable and a secret's name or handle."""
    if isinstance(item, SecretReference) and variable_of(item) is not None:
        return item
    pair = item.partition("=")[::2] if isinstance(item, str) else item
    if not isinstance(pair, tuple) or len(pair) != 2 or "" in pair:
        raise InvalidArgument(
            "a secret variable needs the names of a variable and a secret",
            hint='write it like "TOKEN=api-token"',
        )
    return variable_secret(*pair)


def removed_secret_variable(item: Any) -> SecretReference | None:
    """Like :func:`secret_variable`, but return None for the name of a variable alone."""
    return None if isinstance(item, str) and "=" not in item else secret_variable(item)


def ulimit_entries(item: Any) -> tuple[Ulimit]:
    """Parse ``nofile=1024:2048``."""
    if isinstance(item, Ulimit):
        return (item,)
    name, _, amounts = str(item).partition("=")
    soft, _, hard = amounts.partition(":")
    try:
        return (Ulimit(name, int(soft), int(hard or soft)),)
    except ValueError:
        raise InvalidArgument(
            f"invalid ulimit: {item!r}", hint='write it like "nofile=1024:2048"'
        ) from None


def generic_entries(item: Any) -> tuple[GenericResource]:
    """Parse ``gpu=2``, ``gpu=0.25`` or a pair."""
    if isinstance(item, GenericResource):
        return (item,)
    kind, count = item if isinstance(item, tuple) else str(item).partition("=")[::2]
    try:
        return (parse_reservation(kind, count),)
    except InvalidArgument:
        raise InvalidArgument(
            f"invalid generic resource: {item!r}", hint='write it like "gpu=2" or "gpu=0.25"'
        ) from None


def single_entry(parse: Callable[[Any], object]) -> Callable[[Any], tuple[object]]:
    """Adapt a parser whose argument always stands for one entry."""
    return lambda item: (parse(item),)


def variable_name(entry: str) -> str:
    """Return the key of an environment variable."""
    return entry.partition("=")[0]


def constraint_key(constraint: str) -> str:
    """Return a constraint without the spaces around its operator, which have no meaning."""
    return _spaced_operator.sub(r"\1", constraint.strip(), count=1)


def mount_key(mount: Mount) -> str:
    """Return the directory of a mount, so that ``/data/`` and ``/data`` are the same key."""
    return posixpath.normpath(mount.target)


def host_key(line: str) -> str:
    """Return a host entry as a line. Before format 5, ``NAME:ADDRESS`` was stored as given."""
    try:
        return " ".join(parse_host(line).split())
    except InvalidArgument:
        return line


def describe_key(key: object) -> str:
    """Return a key as a user would write it."""
    if isinstance(key, Preference):
        return f"spread={key.spread}"
    return "/".join(map(str, key)) if isinstance(key, tuple) else str(key)


# -- from arguments to the entries that they remove


@attrs.frozen
class Present:
    """What a service has before an update."""

    by_key: Mapping[Any, list[Any]]
    """The entries of the list that is being changed."""
    network_id: Callable[[str], str]
    """Returns the id of a network from its name or id."""
    assigned_ports: Sequence[PortConfig]
    """The service's ports, including the numbers that the swarm has chosen."""


Removals: TypeAlias = Iterator[tuple[str, list[Any]]]
"""For each thing that an argument names: its description, and the entries that match it."""


def _key_or_entry(option: ListOption, item: Any, present: Present) -> Removals:
    if isinstance(item, tuple) and item[1:] == (None,):
        item = item[0]
    if isinstance(item, str) and (item in present.by_key or "=" not in item):
        yield item, present.by_key.get(item, [])
        return
    for entry in option.parse(item):
        same_key = present.by_key.get(key := option.key(entry), [])
        matches = [other for other in same_key if other == entry]
        # The value is not shown, because an environment variable may hold a password.
        yield describe_key(key) + (" with that value" if same_key and not matches else ""), matches


def removed_constraints(option: ListOption, item: Any, present: Present) -> Removals:
    """Select a constraint, however it is spaced."""
    (text,) = text_entries(item)
    yield text, present.by_key.get(constraint_key(text), [])


def removed_hosts(option: ListOption, item: Any, present: Present) -> Removals:
    """Select a host entry, or all entries whose only name is the given one."""
    (text,) = text_entries(item)
    of_name = (same for line, same in present.by_key.items() if line.split()[1:] == [text])
    yield text, present.by_key.get(host_key(text)) or [entry for same in of_name for entry in same]


def removed_mounts(option: ListOption, item: Any, present: Present) -> Removals:
    """Select a mount by its target. If the argument has a source, that must match too."""
    if isinstance(item, str) and item in present.by_key:
        yield item, present.by_key[item]
        return
    mount = parse_mount(item)
    same_target = present.by_key.get(mount_key(mount), [])
    yield (
        f"{mount.source}:{mount.target}" if mount.source else mount.target,
        [entry for entry in same_target if mount.source in ("", entry.source)],
    )


def removed_ports(option: ListOption, item: Any, present: Present) -> Removals:
    """Select the ports that match every field that the argument specifies.

    As in Docker, a target port alone selects all its published ports, and ingress is the default
    mode. If the argument has no mode and matches no ingress port, it selects host ports.
    """
    is_text = isinstance(item, str)
    has_mode, has_number = is_text and "@" in item, is_text and ":" in item
    assigned = {(*option.key(port), port.published_port) for port in present.assigned_ports}
    for port in parse_ports(item):
        key, number = option.key(port), port.published_port
        matches = present.by_key.get(key, [])
        if isinstance(item, PortConfig) and port in matches:
            matches = [port]
        elif number or has_number:
            chosen_by_swarm = [entry for entry in matches if not entry.published_port]
            matches = [entry for entry in matches if entry.published_port == number] or (
                chosen_by_swarm[:1] if (*key, number) in assigned else []
            )
        in_mode = [entry for entry in matches if entry.publish_mode is port.publish_mode]
        is_strict = has_mode or port.publish_mode is not PublishMode.INGRESS
        description = f"{number}:" * bool(number) + describe_key(key)
        yield (
            f"{description}@{port.publish_mode}" if is_strict else description,
            in_mode if in_mode or is_strict else matches,
        )


def removed_networks(option: ListOption, item: Any, present: Present) -> Removals:
    """Select a network by its name or id."""
    target = network(item).target
    yield target, present.by_key.get(present.network_id(target), present.by_key.get(target, []))


def removed_references(option: ListOption, item: Any, present: Present) -> Removals:
    """Select the references to a secret or config. If the argument has a target, or is a
    reference object, it selects only that file."""
    (wanted,) = option.parse(item)
    _, id, name, file = reference_parts(wanted)
    entries = [
        (entry, reference_parts(entry)) for same in present.by_key.values() for entry in same
    ]
    matches = (
        [entry for entry, parts in entries if id and parts.id == id]
        or [entry for entry, parts in entries if parts.name.lower() == name.lower()]
        or [entry for entry, parts in entries if abbreviates(name, parts.id)]
    )
    at_target = [entry for entry in matches if reference_parts(entry).file == file]
    if wanted.target:
        yield f"{name} with the target {file}", at_target
    else:
        yield name, at_target if wanted is item and at_target else matches


def removed_secret_variables(option: ListOption, item: Any, present: Present) -> Removals:
    """Select a secret variable by its name. If the argument has a secret, that must match too."""
    if (wanted := removed_secret_variable(item)) is None:
        yield item, present.by_key.get(item, [])
        return
    for _, matches in removed_references(option, wanted, present):
        yield f"{variable_of(wanted)} from the secret {wanted.secret_name}", matches


# -- the lists


def _identity(item: Any) -> Any:
    return item


@attrs.frozen
class ListOption:
    """A list or mapping of a spec whose entries can be added and removed.

    ``keyword`` sets the whole list. If ``field`` is given, ``keyword`` sets an enclosing object,
    and the list is that object's ``field``. ``what`` names an entry in error messages. ``parse``
    converts an argument to entries, ``key`` returns the key of an entry, and ``removed`` selects
    the entries that an argument of the remove option names.

    With ``is_value``, removing and adding the same key is always an error. Without it, this is an
    error only if the entry would not change. With ``replaces``, an added entry replaces the entry
    that has the same key.

    ``is_mapping`` means that the spec stores a mapping. ``accepts_pairs`` means that it stores a
    list, whose entries the caller may give as a mapping of keys to values.
    """

    what: str
    keyword: str
    parse: Callable[[Any], Iterable[Any]] = text_entries
    key: Callable[[Any], Any] = _identity
    removed: Callable[[ListOption, Any, Present], Removals] = _key_or_entry
    field: str = ""
    is_value: bool = True
    is_mapping: bool = False
    replaces: bool = True
    accepts_pairs: bool = False

    @property
    def path(self) -> Path:
        """The path of the list in the spec."""
        (path,) = KEYWORDS[self.keyword].paths
        return (*path, self.field) if self.field else path

    def entries(self, item: Any) -> tuple[Any, ...]:
        """Convert an argument to entries. Raises ``InvalidArgument`` if it is invalid."""
        try:
            return tuple(self.parse(item))
        except TypeError, ValueError, AttributeError:
            raise InvalidArgument(f"invalid {self.what}: {type(item).__name__}") from None

    def removals(self, item: Any, present: Present) -> list[tuple[str, list[Any]]]:
        """Return what an argument removes. Raises ``InvalidArgument`` if it is invalid."""
        try:
            return list(self.removed(self, item, present))
        except TypeError, ValueError, AttributeError:
            raise InvalidArgument(f"invalid {self.what}: {type(item).__name__}") from None


def reference_option(kind: str, parse: Callable[[Any], object]) -> ListOption:
    """Return the option for the secrets or the configs."""
    return ListOption(
        kind,
        f"{kind}s",
        single_entry(parse),
        lambda ref: reference_parts(ref).name,
        removed_references,
        is_value=False,
        replaces=False,
    )
