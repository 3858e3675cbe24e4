"""Changes a service's spec by keywords: ``update(image="v2", env_add={"A": "1"})``.

Each keyword that ``services.create`` accepts replaces the corresponding field, except that
``cap_add`` and ``cap_drop`` are merged with the current capabilities. Other fields are unchanged.
In addition, Docker's add and remove options (``env_add``, ``publish_rm``) change single entries of
a list or mapping. Entries are identified by a *key*, such as the name of a variable or the target
of a mount. Adding an entry whose key exists replaces the old entry, in the lists where Docker does
so too. Removals are applied first, so one update can rotate a secret:
``secret_rm=["key"]``, ``secret_add=[{"source": "key_v2", "target": "key"}]``.

Contradictions are rejected before anything changes: an entry both removed and added unchanged, a
duplicate, a list given both as a whole and by these options, or the removal of a missing entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter, itemgetter
from typing import Annotated, Any, TypeAlias, TypedDict, get_type_hints

import attrs

from pyswarm._base.exports import exported_by
from pyswarm._base.keywords import unknown_keyword
from pyswarm.errors import InvalidArgument, NotFound
from pyswarm.model.keywords.build import (
    KEYWORDS,
    ConfigLike,
    Environment,
    HandleOf,
    NetworkLike,
    SecretLike,
    ServiceOptions,
    with_options,
)
from pyswarm.model.keywords.keyword_rules import config, contradiction, network, secret
from pyswarm.model.keywords.list_options import (
    ListOption,
    Present,
    constraint_key,
    describe_key,
    generic_entries,
    host_key,
    mount_key,
    pair_entries,
    reference_option,
    removed_constraints,
    removed_hosts,
    removed_mounts,
    removed_networks,
    removed_ports,
    removed_secret_variable,
    removed_secret_variables,
    secret_variable,
    single_entry,
    ulimit_entries,
    variable_entries,
    variable_name,
)
from pyswarm.model.keywords.spec_paths import value_at, with_values, without_empty_part
from pyswarm.model.objects import Endpoint, Secret
from pyswarm.model.parse import (
    check_port_count,
    parse_host,
    parse_mount,
    parse_ports,
    parse_preference,
)
from pyswarm.model.resources import GenericResource
from pyswarm.model.settings.env_secrets import env_secrets_of, variable_of
from pyswarm.model.settings.grants import GRANTS_LABEL
from pyswarm.model.settings.label_settings import fields_as_labels, fields_from_labels
from pyswarm.model.settings.references import Reference, comparable
from pyswarm.model.settings.shares import SHARE_PREFIX
from pyswarm.model.specs import (
    ConfigReference,
    Mount,
    PortConfig,
    Preference,
    SecretReference,
    ServiceSpec,
    Ulimit,
)

Names: TypeAlias = Sequence[str] | str
Pairs: TypeAlias = Mapping[str, str] | Sequence[str] | str
SecretVariables: TypeAlias = Mapping[str, str | Secret | HandleOf[Secret]] | Sequence[str] | str
Preferences: TypeAlias = Sequence[str | Preference] | str | Preference
Ports: TypeAlias = Sequence[int | str | PortConfig] | int | str | PortConfig


class ListEdits(TypedDict, total=False):
    """The add and remove options. A single value is accepted in place of a list."""

    env_add: Annotated[
        Environment | str,
        ListOption(
            "environment variable", "env", variable_entries, variable_name, accepts_pairs=True
        ),
    ]
    """Environment variables to set."""
    env_rm: Environment | str
    """Environment variables to remove: ``NAME``, or ``NAME=VALUE``."""
    label_add: Annotated[
        Pairs, ListOption("label", "labels", pair_entries, itemgetter(0), is_mapping=True)
    ]
    """Labels of the service to set."""
    label_rm: Pairs
    """Labels to remove: ``KEY``, or ``KEY=VALUE``."""
    container_label_add: Annotated[
        Pairs,
        ListOption(
            "container label", "container_labels", pair_entries, itemgetter(0), is_mapping=True
        ),
    ]
    """Labels of the containers to set."""
    container_label_rm: Pairs
    """Container labels to remove: ``KEY``, or ``KEY=VALUE``."""
    sysctl_add: Annotated[
        Pairs, ListOption("sysctl", "sysctls", pair_entries, itemgetter(0), is_mapping=True)
    ]
    """Kernel parameters to set."""
    sysctl_rm: Pairs
    """Kernel parameters to remove: ``NAME``, or ``NAME=VALUE``."""
    constraint_add: Annotated[
        Names,
        ListOption("constraint", "constraints", key=constraint_key, removed=removed_constraints),
    ]
    """Constraints to add."""
    constraint_rm: Names
    """Constraints to remove."""
    placement_pref_add: Annotated[
        Preferences,
        ListOption(
            "placement preference",
            "preferences",
            single_entry(parse_preference),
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
            attrgetter("target_port", "protocol"),
            removed_ports,
            field="ports",
            is_value=False,
            replaces=False,
        ),
    ]
    """Ports to publish."""
    publish_rm: Ports
    """Ports to stop publishing. ``"8080:80"`` removes that port, and ``80`` all ports with that
    target."""
    mount_add: Annotated[
        Sequence[str | Mount] | str | Mount,
        ListOption(
            "mount",
            "mounts",
            single_entry(parse_mount),
            mount_key,
            removed_mounts,
            is_value=False,
        ),
    ]
    """Mounts to add. Each replaces a mount with the same target."""
    mount_rm: Sequence[str | Mount] | str | Mount
    """Mounts to remove: their targets, or the mounts as they were added."""
    network_add: Annotated[
        Sequence[NetworkLike] | NetworkLike,
        ListOption(
            "network",
            "networks",
            single_entry(network),
            attrgetter("target"),
            removed_networks,
            is_value=False,
            replaces=False,
        ),
    ]
    """Networks to attach."""
    network_rm: Sequence[NetworkLike] | NetworkLike
    """Networks to detach."""
    secret_add: Annotated[Sequence[SecretLike] | SecretLike, reference_option("secret", secret)]
    """Secrets to add."""
    secret_rm: Sequence[SecretLike] | SecretLike
    """Secrets to remove. With a target, the secret's other files stay."""
    env_secret_add: Annotated[
        SecretVariables,
        ListOption(
            "secret variable",
            "env_secrets",
            single_entry(secret_variable),
            variable_of,
            removed_secret_variables,
            accepts_pairs=True,
        ),
    ]
    """Environment variables to set from secrets: ``VARIABLE=SECRET``."""
    env_secret_rm: SecretVariables
    """Secret variables to remove: ``VARIABLE``, or ``VARIABLE=SECRET``."""
    config_add: Annotated[Sequence[ConfigLike] | ConfigLike, reference_option("config", config)]
    """Configs to add."""
    config_rm: Sequence[ConfigLike] | ConfigLike
    """Configs to remove. With a target, the config's other files stay."""
    group_add: Annotated[Names, ListOption("group", "groups")]
    """Supplementary groups to add."""
    group_rm: Names
    """Supplementary groups to remove."""
    host_add: Annotated[
        Names, ListOption("host entry", "hosts", single_entry(parse_host), host_key, removed_hosts)
    ]
    """Entries to add to ``/etc/hosts``: ``"ADDRESS NAME"`` or ``"NAME:ADDRESS"``."""
    host_rm: Names
    """Entries to remove from ``/etc/hosts``, or their names."""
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
        ListOption("ulimit", "ulimits", ulimit_entries, attrgetter("name")),
    ]
    """Resource limits to set, such as ``"nofile=1024:2048"``."""
    ulimit_rm: Sequence[str | Ulimit] | str | Ulimit
    """Resource limits to remove: their names, or the limits as they were added."""
    generic_resource_add: Annotated[
        Mapping[str, float] | Sequence[str | GenericResource] | str,
        ListOption(
            "generic resource", "generic", generic_entries, attrgetter("kind"), accepts_pairs=True
        ),
    ]
    """Generic resources to reserve, such as ``"gpu=2"``, or ``"gpu=0.25"`` for a share."""
    generic_resource_rm: Mapping[str, float] | Sequence[str | GenericResource] | str
    """Generic resources to stop reserving: ``"gpu"``, or ``"gpu=2"``."""


@exported_by("pyswarm.model")
class ServiceChanges(ServiceOptions, ListEdits, total=False):
    """The keywords of ``service.update``: the keywords of a new service, the add and remove
    options, and ``force``."""

    force: bool
    """Replace every task even if nothing else changes, which also spreads the tasks again."""


def changed(
    spec: ServiceSpec,
    changes: Mapping[str, Any],
    *,
    network_id: Callable[[str], str] = lambda name: name,
    endpoint: Endpoint | None = None,
) -> ServiceSpec:
    """Return ``spec`` changed by keywords of :class:`ServiceChanges`.

    ``network_id`` returns the id of a network from its name or id. With the service's ``endpoint``,
    a port can also be removed by the number that the swarm chose for it.

    Raises:
        InvalidArgument: a value is invalid, or two keywords contradict each other.
        NotFound: an entry to remove does not exist.
        UnknownKeyword: a keyword does not exist.
    """
    for key in changes:
        if key not in ServiceChanges.__annotations__:
            raise unknown_keyword("update", key, ServiceChanges.__annotations__)
    options, edits = split_list_edits(changes)
    force = options.pop("force", False)
    if not isinstance(force, bool):
        raise InvalidArgument(f"force must be True or False, not {force!r}")
    edited = apply_list_edits(spec, edits, network_id=network_id, endpoint=endpoint)
    result = with_options(edited, options)
    _check_settings(spec, edited, result, options, edits)
    if "env_secret" in map(_name, edits) and (
        env_secrets_of(result.task.container) != env_secrets_of(edited.task.container)
    ):
        raise contradiction(
            "secrets", "the change of secret variables", "list only files in secrets"
        )
    if force:
        return with_values(result, {("task", "force_update"): result.task.force_update + 1})
    return result


def _check_settings(
    before: ServiceSpec,
    edited: ServiceSpec,
    after: ServiceSpec,
    options: Mapping[str, Any],
    edits: Mapping[str, Any],
) -> None:
    """Refuse a setting whose keyword undoes what ``label_add`` or ``label_rm`` did to its label."""
    labels = LIST_OPTIONS["label"]
    added = [labels.entries(item)[0][0] for item in _arguments(labels, edits.get("label_add", ()))]
    for key in options:
        is_setting = KEYWORDS[key].paths[0][:-1] == ("labels",)
        for _, name in KEYWORDS[key].values(edited, options, key) if is_setting else ():
            is_edited = name in added or edited.labels.get(name) != before.labels.get(name)
            if is_edited and edited.labels.get(name) != after.labels.get(name):
                raise contradiction(key, f"the change of the label {name}")


# -- the add and remove options


LIST_OPTIONS: dict[str, ListOption] = {
    name.removesuffix("_add"): hint.__metadata__[0]
    for name, hint in get_type_hints(ListEdits, include_extras=True).items()
    if name.endswith("_add")
}
"""The options by their names without ``_add`` and ``_rm``."""

REFERENCE_REMOVALS: dict[str, Callable[[Any], SecretReference | ConfigReference | None]] = {
    "secret_rm": secret,
    "config_rm": config,
    "env_secret_rm": removed_secret_variable,
}
"""The options that remove references, each with the function that parses its items."""


def split_list_edits(options: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Separate the keywords that replace a value from the add and remove options.

    Raises :class:`InvalidArgument` if both are given for one list."""
    edits = {key: content for key, content in options.items() if key in ListEdits.__annotations__}
    plain = {key: content for key, content in options.items() if key not in edits}
    for key in edits:
        whole_keyword = LIST_OPTIONS[_name(key)].keyword
        if whole_keyword in plain:
            hint = "pass either the whole list, or the entries to add and remove"
            raise contradiction(whole_keyword, key, hint)
    return plain, edits


def apply_list_edits(
    spec: ServiceSpec,
    edits: Mapping[str, Any],
    *,
    network_id: Callable[[str], str] = lambda name: name,
    endpoint: Endpoint | None = None,
) -> ServiceSpec:
    """Return ``spec`` with entries removed and added. The keywords are those of :func:`changed`.

    Raises:
        InvalidArgument: a value is invalid, or two options contradict each other.
        NotFound: an entry to remove does not exist.
    """
    for name in dict.fromkeys(_name(key) for key in edits):
        option = LIST_OPTIONS[name]
        to_remove, to_add = (
            _arguments(option, edits.get(f"{name}_{action}", ())) for action in ("rm", "add")
        )
        if name == "publish":
            check_port_count(to_remove)
            check_port_count(to_add)
        # Shares and grants that were added as labels are stored as fields.
        removes_field = name == "label" and any(
            SHARE_PREFIX in str(item) or GRANTS_LABEL in str(item) for item in to_remove
        )
        if removes_field:
            spec = fields_as_labels(spec)
        by_key: dict[Any, list[Any]] = {}
        for entry in _current_entries(spec, option):
            by_key.setdefault(option.key(entry), []).append(entry)
        present = Present(by_key, network_id, endpoint.ports if endpoint else ())
        removals = [removal for item in to_remove for removal in option.removals(item, present)]
        added = [entry for item in to_add for entry in option.entries(item)]
        if name == "network":
            added = [attrs.evolve(entry, target=network_id(entry.target)) for entry in added]
        removed = _removed_entries(f"service {spec.name}", option, removals)
        spec = _apply_option(spec, option, removed, added)
        if removes_field:
            spec = fields_from_labels(spec)
    return spec


def edited_labels(
    owner: str, labels: Mapping[str, str], edits: Mapping[str, Any]
) -> dict[str, str]:
    """Apply ``label_add`` and ``label_rm`` to the labels of an object other than a service."""
    option = LIST_OPTIONS["label"]
    to_remove, to_add = (
        _arguments(option, edits.get(key, ())) for key in ("label_rm", "label_add")
    )
    present = Present({pair[0]: [pair] for pair in labels.items()}, str, ())
    removals = [removal for item in to_remove for removal in option.removals(item, present)]
    removed = _removed_entries(owner, option, removals)
    kept = [pair for pair in labels.items() if pair not in removed]
    added = [pair for item in to_add for pair in option.entries(item)]
    _check_added(option, kept, removed, added)
    return dict([*kept, *added])


def edited_networks(edits: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the names or ids of the networks in ``network_add`` and ``network_rm``."""
    keys = ("network_add", "network_rm")
    return tuple(network(item).target for key in keys for item in items_of(edits.get(key, ())))


def _name(key: str) -> str:
    return key.rpartition("_")[0]


def items_of(content: Any) -> list[Any]:
    """Return the argument as a list. A mapping is a single item, such as a secret's reference."""
    if isinstance(content, Mapping):
        return [content] if content else []
    if isinstance(content, (str, bytes, int)) or not isinstance(content, Iterable):
        return [content]
    return list(content)


def edit_items(key: str, content: Any) -> list[Any]:
    """Return the items in the argument of the add or remove option ``key``."""
    return _arguments(LIST_OPTIONS[_name(key)], content)


def _arguments(option: ListOption, content: Any) -> list[Any]:
    """Like :func:`items_of`, but a mapping stands for its pairs if the option takes pairs."""
    if isinstance(content, Mapping) and (option.is_mapping or option.accepts_pairs):
        return list(content.items())
    return items_of(content)


def _removed_entries(
    owner: str, option: ListOption, removals: list[tuple[str, list[Any]]]
) -> dict[Any, None]:
    """Return the entries to remove, after checking that each removal matches at least one."""
    described: set[str] = set()
    for description, entries in removals:
        if not entries:
            raise NotFound(f"{owner} has no {option.what} {description}")
        if description in described:
            raise InvalidArgument(f"{option.what} {description} is removed twice")
        described.add(description)
    return dict.fromkeys(entry for _, entries in removals for entry in entries)


def _apply_option(
    spec: ServiceSpec, option: ListOption, removed: dict[Any, None], added: list[Any]
) -> ServiceSpec:
    kept = [item for item in _current_entries(spec, option) if item not in removed]
    _check_added(option, kept, removed, added)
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
    spec = with_values(spec, {option.path: content})
    return without_empty_part(spec, option.path[:-1]) if removed else spec


def _check_added(
    option: ListOption, kept: list[Any], removed: dict[Any, None], added: list[Any]
) -> None:
    """Refuse added entries that contradict each other or a removal."""
    removed_keys = dict.fromkeys(map(option.key, removed))
    seen: list[Any] = []
    for item in added:
        key = option.key(item)
        if item in seen or (option.replaces and key in map(option.key, seen)):
            raise InvalidArgument(f"{option.what} {describe_key(key)} is added twice")
        if key in removed_keys and (
            option.is_value or item in removed or _is_same_reference(item, removed)
        ):
            raise InvalidArgument(
                f"{option.what} {describe_key(key)} is both removed and added",
                hint="to change it, only add it; to rotate a secret, add one with a different name",
            )
        if option.what == "network" and key in map(option.key, kept):
            raise InvalidArgument(f"service is already attached to network {key}")
        seen.append(item)


def _is_same_reference(item: Any, entries: Iterable[Any]) -> bool:
    """Return whether a reference by name equals an existing reference, which also has an id."""
    return isinstance(item, Reference) and comparable(item) in map(comparable, entries)


def _current_entries(spec: ServiceSpec, option: ListOption) -> list[Any]:
    if "container" in option.path and spec.task.container is None:
        raise InvalidArgument(f"service {spec.name} has no containers to change")
    content = value_at(spec, option.path) or {}
    return list(content.items() if option.is_mapping else content)
