"""Changes a service's spec by keywords: ``update(image="v2", env_add={"A": "1"})``.

Each keyword that ``services.create`` accepts replaces the corresponding field. Other fields are
unchanged. In addition, Docker's add and remove options (``env_add``, ``publish_rm``) change single
entries of a list or mapping. Entries are identified by a *key*: the name of a variable, the target
of a mount, the published port. Adding an entry whose key exists replaces the old entry, in the
lists where Docker does so too. Removals are applied first, so one update can rotate a secret:
``secret_rm=["key"]``, ``secret_add=[{"source": "key_v2", "target": "key"}]``.

Contradictions are rejected before anything changes: an entry both removed and added unchanged, a
duplicate, a list given both as a whole and by these options, or the removal of a missing entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Annotated, Any, TypeAlias, TypedDict, get_type_hints

import attrs

from pyswarm.errors import InvalidArgument, NotFound
from pyswarm.exports import exported_by
from pyswarm.keywords import unknown_keyword
from pyswarm.model.build import (
    KEYWORDS,
    ConfigLike,
    Duration,
    Environment,
    NetworkLike,
    SecretLike,
    ServiceOptions,
    with_options,
)
from pyswarm.model.keyword_rules import config, environment, network, reference, secret
from pyswarm.model.parse import check_port_count, parse_mount, parse_ports, parse_preference
from pyswarm.model.references import reference_parts, with_id_and_name
from pyswarm.model.resources import GenericResource
from pyswarm.model.shares import parse_reservation
from pyswarm.model.spec_paths import Path, value_at, with_values
from pyswarm.model.specs import (
    ConfigReference,
    Mount,
    PortConfig,
    Preference,
    SecretReference,
    ServiceSpec,
    Ulimit,
)
from pyswarm.model.states import FailureAction, UpdateOrder
from pyswarm.model.strings import trimmed

Names: TypeAlias = Sequence[str] | str
Pairs: TypeAlias = Mapping[str, str] | Sequence[str] | str
Preferences: TypeAlias = Sequence[str | Preference] | str | Preference
Ports: TypeAlias = Sequence[int | str | PortConfig] | int | str | PortConfig


class ListEdits(TypedDict, total=False):
    """The add and remove options. A single value is accepted in place of a list."""

    env_add: Annotated[
        Environment | str,
        ListOption("environment variable", "env", _variable, _variable_name, accepts_pairs=True),
    ]
    """Environment variables to set."""
    env_rm: Names
    """Names of environment variables to remove."""
    label_add: Annotated[Pairs, ListOption("label", "labels", _pair, _first, is_mapping=True)]
    """Labels of the service to set."""
    label_rm: Names
    """Keys of labels to remove."""
    container_label_add: Annotated[
        Pairs, ListOption("container label", "container_labels", _pair, _first, is_mapping=True)
    ]
    """Labels of the containers to set."""
    container_label_rm: Names
    """Keys of container labels to remove."""
    sysctl_add: Annotated[Pairs, ListOption("sysctl", "sysctls", _pair, _first, is_mapping=True)]
    """Kernel parameters to set."""
    sysctl_rm: Names
    """Names of kernel parameters to remove."""
    constraint_add: Annotated[Names, ListOption("constraint", "constraints")]
    """Constraints to add."""
    constraint_rm: Names
    """Constraints to remove."""
    placement_pref_add: Annotated[
        Preferences,
        ListOption(
            "placement preference",
            "preferences",
            _single_entry(parse_preference),
            removed=parse_preference,
        ),
    ]
    """Placement preferences to add."""
    placement_pref_rm: Preferences
    """Placement preferences to remove."""
    publish_add: Annotated[
        Ports,
        ListOption(
            "published port",
            "ports",
            parse_ports,
            _port_key,
            _removed_port,
            field="ports",
            is_value=False,
            replaces=False,
        ),
    ]
    """Ports to publish."""
    publish_rm: Ports
    """Ports to stop publishing, by their target port and protocol."""
    mount_add: Annotated[
        Sequence[str | Mount] | str | Mount,
        ListOption(
            "mount", "mounts", _single_entry(parse_mount), _target, _removed_mount, is_value=False
        ),
    ]
    """Mounts to add. Each replaces a mount with the same target."""
    mount_rm: Names
    """Targets of mounts to remove."""
    network_add: Annotated[
        Sequence[NetworkLike] | NetworkLike,
        ListOption(
            "network",
            "networks",
            _single_entry(network),
            _target,
            _removed_network,
            is_value=False,
            replaces=False,
        ),
    ]
    """Networks to attach."""
    network_rm: Sequence[NetworkLike] | NetworkLike
    """Networks to detach."""
    secret_add: Annotated[Sequence[SecretLike] | SecretLike, _references("secret", secret)]
    """Secrets to add."""
    secret_rm: Sequence[SecretLike] | SecretLike
    """Secrets to remove."""
    config_add: Annotated[Sequence[ConfigLike] | ConfigLike, _references("config", config)]
    """Configs to add."""
    config_rm: Sequence[ConfigLike] | ConfigLike
    """Configs to remove."""
    group_add: Annotated[Names, ListOption("group", "groups")]
    """Supplementary groups to add."""
    group_rm: Names
    """Supplementary groups to remove."""
    host_add: Annotated[Names, ListOption("host entry", "hosts")]
    """Lines to add to ``/etc/hosts``."""
    host_rm: Names
    """Lines to remove from ``/etc/hosts``."""
    dns_add: Annotated[Names, ListOption("name server", "dns", field="nameservers")]
    """Name servers to add."""
    dns_rm: Names
    """Name servers to remove."""
    dns_search_add: Annotated[Names, ListOption("search domain", "dns", field="search")]
    """Search domains to add."""
    dns_search_rm: Names
    """Search domains to remove."""
    dns_option_add: Annotated[Names, ListOption("DNS option", "dns", field="options")]
    """Resolver options to add."""
    dns_option_rm: Names
    """Resolver options to remove."""
    ulimit_add: Annotated[
        Sequence[str | Ulimit] | str | Ulimit,
        ListOption("ulimit", "ulimits", _ulimit, attrgetter("name")),
    ]
    """Resource limits to set, such as ``"nofile=1024:2048"``."""
    ulimit_rm: Names
    """Names of resource limits to remove."""
    generic_resource_add: Annotated[
        Mapping[str, float] | Sequence[str | GenericResource] | str,
        ListOption("generic resource", "generic", _generic, attrgetter("kind"), accepts_pairs=True),
    ]
    """Generic resources to reserve, such as ``"gpu=2"``, or ``"gpu=0.25"`` for a share."""
    generic_resource_rm: Names
    """Kinds of generic resources to stop reserving."""


@exported_by("pyswarm.model")
class ServiceChanges(ServiceOptions, ListEdits, total=False):
    """The keywords of ``service.update``: the keywords of a new service, the add and remove
    options, and short names for the settings of the rolling update."""

    parallelism: int
    """Short for ``update_parallelism``."""
    delay: Duration
    """Short for ``update_delay``."""
    failure_action: FailureAction | str
    """Short for ``update_failure_action``."""
    monitor: Duration
    """Short for ``update_monitor``."""
    max_failure_ratio: float
    """Short for ``update_max_failure_ratio``."""
    order: UpdateOrder | str
    """Short for ``update_order``."""
    force: bool
    """Replace every task even if nothing else changes, which also spreads the tasks again."""


def changed(
    spec: ServiceSpec,
    changes: Mapping[str, Any],
    *,
    network_id: Callable[[str], str] = lambda name: name,
) -> ServiceSpec:
    """Return ``spec`` changed by keywords of :class:`ServiceChanges`.

    ``network_id`` returns the id of a network from its name or id.

    Raises:
        InvalidArgument: a value is invalid, or two keywords contradict each other.
        NotFound: an entry to remove does not exist.
        UnknownKeyword: a keyword does not exist.
    """
    for key in changes:
        if key not in ServiceChanges.__annotations__:
            raise unknown_keyword("update", key, ServiceChanges.__annotations__)
    plain, edits = split_list_edits(changes)
    force = plain.pop("force", False)
    if not isinstance(force, bool):
        raise InvalidArgument(f"force must be True or False, not {force!r}")
    options = {key if key in KEYWORDS else f"update_{key}": plain[key] for key in plain}
    spec = with_options(apply_list_edits(spec, edits, network_id=network_id), options)
    if force:
        spec = with_options(spec, {"force_update": spec.task.force_update + 1})
    return spec


# -- the add and remove options


def _text(item: Any) -> tuple[str]:
    if not isinstance(item, str) or not item:
        raise InvalidArgument(f"expected a string, not {item!r}")
    return (item,)


def _pair(item: Any) -> tuple[tuple[str, str]]:
    if isinstance(item, str):
        key, _, content = item.partition("=")
        item = (key, content)
    elif isinstance(item, Mapping):
        raise TypeError("a mapping is not a pair")  # unpacking it would yield its keys
    key, content = item
    if not isinstance(key, str) or not isinstance(content, str) or not key:
        raise InvalidArgument(f"expected KEY=VALUE, not {item!r}")
    return ((key, content),)


def _variable(item: Any) -> tuple[str, ...]:
    if isinstance(item, tuple):
        item = environment({item[0]: item[1]})[0]
    if not isinstance(item, str) or not item.partition("=")[0]:
        raise InvalidArgument(f"expected NAME=VALUE, not {item!r}")
    return (item,)


def _port_key(port: PortConfig) -> Any:
    return (port.target_port, port.protocol)


def _removed_port(item: Any) -> Any:
    (port,) = parse_ports(item)
    return _port_key(port)


def _removed_mount(item: Any) -> str:
    return item.target if isinstance(item, Mount) else str(item)


def _removed_name(item: Any) -> str:
    """Return the name of a secret or config, from a name, an object or a handle."""
    if isinstance(item, (SecretReference, ConfigReference)):
        return reference_parts(item).name
    if isinstance(item, str):
        return trimmed(item)
    return str(reference(item)[1])


def _removed_network(item: Any) -> str:
    return network(item).target


def _ulimit(item: Any) -> tuple[Ulimit]:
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


def _generic(item: Any) -> tuple[GenericResource]:
    if isinstance(item, GenericResource):
        return (item,)
    kind, count = item if isinstance(item, tuple) else str(item).partition("=")[::2]
    try:
        return (parse_reservation(kind, count),)
    except InvalidArgument:
        raise InvalidArgument(
            f"invalid generic resource: {item!r}", hint='write it like "gpu=2" or "gpu=0.25"'
        ) from None


def _identity(item: Any) -> Any:
    return item


def _first(pair: Any) -> Any:
    return pair[0]


def _single_entry(parse: Callable[[Any], object]) -> Callable[[Any], tuple[object]]:
    return lambda item: (parse(item),)


def _variable_name(item: str) -> str:
    return item.partition("=")[0]


def _target(item: Any) -> Any:
    return item.target


@attrs.frozen
class ListOption:
    """A list or mapping of a spec whose entries can be added and removed.

    ``keyword`` sets the whole list. If ``field`` is given, ``keyword`` sets an enclosing object,
    and the list is that object's ``field``. ``what`` names an entry in error messages. ``parse``
    converts an argument to entries, ``key`` returns the key of an entry, and ``removed`` returns
    the key that an argument of the remove option names.

    With ``is_value``, removing and adding the same key is always an error. Without it, this is an
    error only if the entry would not change. With ``replaces``, an added entry replaces the entry
    that has the same key.

    ``is_mapping`` means that the spec stores a mapping. ``accepts_pairs`` means that it stores a
    list, whose entries the caller may give as a mapping of keys to values.
    """

    what: str
    keyword: str
    parse: Callable[[Any], Iterable[Any]] = _text
    key: Callable[[Any], Any] = _identity
    removed: Callable[[Any], Any] = _identity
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
        except (TypeError, ValueError, AttributeError):
            raise InvalidArgument(f"invalid {self.what}: {type(item).__name__}") from None

    def removal_key(self, item: Any) -> Any:
        """Return the key of an entry to remove."""
        try:
            key = self.removed(item)
            dict.fromkeys((key,))  # raises TypeError unless it is hashable
        except (TypeError, ValueError, AttributeError):
            raise InvalidArgument(f"invalid {self.what}: {type(item).__name__}") from None
        return key


def _references(kind: str, parse: Callable[[Any], object]) -> ListOption:
    return ListOption(
        kind,
        f"{kind}s",
        _single_entry(parse),
        lambda ref: reference_parts(ref).name,
        _removed_name,
        is_value=False,
        replaces=False,
    )


LIST_OPTIONS: dict[str, ListOption] = {
    name.removesuffix("_add"): hint.__metadata__[0]
    for name, hint in get_type_hints(ListEdits, include_extras=True).items()
    if name.endswith("_add")
}
"""The options by their names without ``_add`` and ``_rm``."""


def split_list_edits(options: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Separate the keywords that replace a value from the add and remove options.

    Raises :class:`InvalidArgument` if both are given for one list."""
    edits = {key: content for key, content in options.items() if key in ListEdits.__annotations__}
    plain = {key: content for key, content in options.items() if key not in edits}
    for key in edits:
        whole_keyword = LIST_OPTIONS[_name(key)].keyword
        if whole_keyword in plain:
            raise InvalidArgument(
                f"{whole_keyword} and {key} contradict each other",
                hint="pass either the whole list, or the entries to add and remove",
            )
    return plain, edits


def apply_list_edits(
    spec: ServiceSpec, edits: Mapping[str, Any], *, network_id: Callable[[str], str] = _identity
) -> ServiceSpec:
    """Return ``spec`` with entries removed and added.

    ``network_id`` returns the id of a network from its name or id.

    Raises:
        InvalidArgument: a value is invalid, or two options contradict each other.
        NotFound: an entry to remove does not exist.
    """
    for name in dict.fromkeys(_name(key) for key in edits):
        option = LIST_OPTIONS[name]
        removed = [option.removal_key(item) for item in _items(edits.get(f"{name}_rm", ()))]
        argument = edits.get(f"{name}_add", ())
        if isinstance(argument, Mapping) and (option.is_mapping or option.accepts_pairs):
            argument = argument.items()
        items = _items(argument)
        if name == "publish":
            check_port_count(items)
        added = [entry for item in items for entry in option.entries(item)]
        if name == "network":
            # A network that is not attached keeps the name that the caller used, so that the error
            # message shows that name.
            attached = {option.key(entry) for entry in _current_entries(spec, option)}
            removed = [
                network_id(target) if network_id(target) in attached else target
                for target in removed
            ]
            added = [attrs.evolve(entry, target=network_id(entry.target)) for entry in added]
        spec = _apply_option(spec, option, removed, added)
    return spec


def edited_networks(edits: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the names or ids of the networks in ``network_add`` and ``network_rm``."""
    keys = ("network_add", "network_rm")
    return tuple(network(item).target for key in keys for item in _items(edits.get(key, ())))


def _name(key: str) -> str:
    return key.rpartition("_")[0]


def _items(content: Any) -> list[Any]:
    """Return the argument as a list. A mapping is a single item, such as a secret's reference."""
    if isinstance(content, Mapping):
        return [content] if content else []
    if isinstance(content, (str, bytes, int)) or not isinstance(content, Iterable):
        return [content]
    return list(content)


def _apply_option(
    spec: ServiceSpec, option: ListOption, removed: list[Any], added: list[Any]
) -> ServiceSpec:
    present = _current_entries(spec, option)
    _check(spec, option, present, removed, added)
    removed_keys = dict.fromkeys(removed)
    kept = [item for item in present if option.key(item) not in removed_keys]
    for item in added:
        key = option.key(item)
        position = next((i for i, entry in enumerate(kept) if option.key(entry) == key), None)
        if item in kept:
            continue
        if position is not None and option.replaces:
            kept[position] = item
        else:
            kept.append(item)
    content = dict(kept) if option.is_mapping else tuple(kept)
    return with_values(spec, {option.path: content})


def _check(
    spec: ServiceSpec, option: ListOption, present: list[Any], removed: list[Any], added: list[Any]
) -> None:
    """Refuse contradictions before anything is changed."""
    keys = dict.fromkeys(option.key(item) for item in present)
    for key in removed:
        if key not in keys:
            raise NotFound(f"service {spec.name} has no {option.what} {_format_key(key)}")
        if removed.count(key) > 1:
            raise InvalidArgument(f"{option.what} {_format_key(key)} is removed twice")
    removed_keys = dict.fromkeys(removed)
    seen: list[Any] = []
    for item in added:
        key = option.key(item)
        if item in seen or (option.replaces and key in map(option.key, seen)):
            raise InvalidArgument(f"{option.what} {_format_key(key)} is added twice")
        if key in removed_keys and (
            option.is_value or item in present or _is_same_reference(item, key, present)
        ):
            raise InvalidArgument(
                f"{option.what} {_format_key(key)} is both removed and added",
                hint="to change it, only add it; to rotate a secret, add one with a different name",
            )
        seen.append(item)
    if option.what == "network":
        for item in added:
            if item.target in keys and item.target not in removed_keys:
                raise InvalidArgument(f"service is already attached to network {item.target}")


def _is_same_reference(item: Any, key: Any, present: list[Any]) -> bool:
    """Return whether a reference by name equals an existing reference, which also has an id."""
    return isinstance(item, (SecretReference, ConfigReference)) and _normalized_reference(
        item, key
    ) in [_normalized_reference(entry, key) for entry in present]


def _normalized_reference(ref: Any, name: str) -> Any:
    """Return a reference without its id, and with its default target filled in."""
    return attrs.evolve(
        with_id_and_name(ref, "", reference_parts(ref).name), target=ref.target or name
    )


def _current_entries(spec: ServiceSpec, option: ListOption) -> list[Any]:
    if "container" in option.path and spec.task.container is None:
        raise InvalidArgument(f"service {spec.name} has no containers to change")
    content = value_at(spec, option.path) or {}
    return list(content.items() if option.is_mapping else content)


def _format_key(key: Any) -> str:
    if isinstance(key, Preference):
        return f"spread={key.spread}"
    if isinstance(key, tuple):
        return f"{key[0]}/{key[1]}"
    return str(key)
