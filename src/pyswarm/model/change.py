"""The add and remove options of an update: ``env_add=…``, ``publish_rm=…``, ``secret_add=…``.

Each option changes one list or mapping of a service's spec and leaves the rest alone. Entries are
identified by a *key*: the name of a variable, the target of a mount, the published port. Adding an
entry whose key exists replaces it, where Docker does so too. Removals are applied first, so one
update can rotate a secret: ``secret_rm=["key"]``, ``secret_add=[{"source": "key_v2", "target":
"key"}]``.

Contradictions are refused before anything changes: an entry both removed and added unchanged, a
duplicate, a list given both as a whole and by these options, or the removal of a missing entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypedDict

import attrs

from pyswarm.errors import InvalidArgument, NotFound
from pyswarm.model import build
from pyswarm.model.objects import Config, Network, Secret
from pyswarm.model.parse import parse_mount, parse_ports, parse_preference
from pyswarm.model.references import named, renamed
from pyswarm.model.resources import GenericResource
from pyswarm.model.specs import (
    ConfigReference,
    DNSConfig,
    EndpointSpec,
    Mount,
    NetworkAttachmentConfig,
    PortConfig,
    Preference,
    SecretReference,
    ServiceSpec,
    Ulimit,
)
from pyswarm.model.strings import trimmed

Path = tuple[str, ...]


class ChangeForms(TypedDict, total=False):
    """The keywords. A single text counts as a list of one."""

    env_add: Mapping[str, str | None] | Sequence[str] | str
    env_rm: Sequence[str] | str
    label_add: Mapping[str, str] | Sequence[str] | str
    label_rm: Sequence[str] | str
    container_label_add: Mapping[str, str] | Sequence[str] | str
    container_label_rm: Sequence[str] | str
    sysctl_add: Mapping[str, str] | Sequence[str] | str
    sysctl_rm: Sequence[str] | str
    constraint_add: Sequence[str] | str
    constraint_rm: Sequence[str] | str
    placement_pref_add: Sequence[str | Preference] | str | Preference
    placement_pref_rm: Sequence[str | Preference] | str | Preference
    publish_add: Sequence[int | str | PortConfig] | int | str | PortConfig
    publish_rm: Sequence[int | str | PortConfig] | int | str | PortConfig
    mount_add: Sequence[str | Mount] | str | Mount
    mount_rm: Sequence[str] | str
    network_add: Sequence[str | Network | NetworkAttachmentConfig] | str
    network_rm: Sequence[str | Network] | str
    secret_add: Sequence[str | Secret | SecretReference | Mapping[str, Any]] | str
    secret_rm: Sequence[str | Secret] | str
    config_add: Sequence[str | Config | ConfigReference | Mapping[str, Any]] | str
    config_rm: Sequence[str | Config] | str
    group_add: Sequence[str] | str
    group_rm: Sequence[str] | str
    host_add: Sequence[str] | str
    host_rm: Sequence[str] | str
    dns_add: Sequence[str] | str
    dns_rm: Sequence[str] | str
    dns_search_add: Sequence[str] | str
    dns_search_rm: Sequence[str] | str
    dns_option_add: Sequence[str] | str
    dns_option_rm: Sequence[str] | str
    ulimit_add: Sequence[str | Ulimit] | str | Ulimit
    ulimit_rm: Sequence[str] | str
    generic_resource_add: Mapping[str, int] | Sequence[str | GenericResource] | str
    generic_resource_rm: Sequence[str] | str


@attrs.frozen
class ListOption:
    """One list or mapping of a spec that can be changed: its content, its place and its keys.

    ``is_value``: the key is the whole entry, or an added entry replaces the one with its key.
    Removing and adding the same key is then always a contradiction.
    """

    what: str
    path: Path
    whole: str
    parse: Callable[[Any], Iterable[Any]]
    key: Callable[[Any], Any]
    removed: Callable[[Any], Any] = lambda item: item
    is_value: bool = True
    is_mapping: bool = False
    replaces: bool = True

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


def _text(item: Any) -> tuple[str]:
    if not isinstance(item, str) or not item:
        raise InvalidArgument(f"expected a text, not {item!r}")
    return (item,)


def _pair(item: Any) -> tuple[tuple[str, str]]:
    if isinstance(item, str):
        key, _, content = item.partition("=")
        item = (key, content)
    key, content = item
    if not isinstance(key, str) or not isinstance(content, str) or not key:
        raise InvalidArgument(f"expected KEY=VALUE, not {item!r}")
    return ((key, content),)


def _variable(item: Any) -> tuple[str, ...]:
    if isinstance(item, tuple):
        item = build.environment({item[0]: item[1]})[0]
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
        return named(item).name
    if isinstance(item, str):
        return trimmed(item)
    return str(build.reference(item)[1])


def _removed_network(item: Any) -> str:
    return build.network(item).target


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
        return (GenericResource(kind, int(count)),)
    except (TypeError, ValueError):
        raise InvalidArgument(
            f"invalid generic resource: {item!r}", hint='write it like "gpu=2"'
        ) from None


def _itself(item: Any) -> Any:
    return item


def _first(pair: Any) -> Any:
    return pair[0]


CONTAINER = ("task", "container")
PLACEMENT = ("task", "placement")
_DNS = (*CONTAINER, "dns")

LIST_OPTIONS: dict[str, ListOption] = {
    "env": ListOption(
        "environment variable",
        (*CONTAINER, "env"),
        "env",
        _variable,
        lambda item: item.partition("=")[0],
    ),
    "label": ListOption("label", ("labels",), "labels", _pair, _first, is_mapping=True),
    "container_label": ListOption(
        "container label", (*CONTAINER, "labels"), "container_labels", _pair, _first,
        is_mapping=True,
    ),
    "sysctl": ListOption(
        "sysctl", (*CONTAINER, "sysctls"), "sysctls", _pair, _first, is_mapping=True
    ),
    "constraint": ListOption(
        "constraint", (*PLACEMENT, "constraints"), "constraints", _text, _itself
    ),
    "placement_pref": ListOption(
        "placement preference", (*PLACEMENT, "preferences"), "preferences",
        lambda item: (parse_preference(item),), _itself, parse_preference,
    ),
    "publish": ListOption(
        "published port", ("endpoint", "ports"), "ports", parse_ports, _port_key, _removed_port,
        is_value=False, replaces=False,
    ),
    "mount": ListOption(
        "mount", (*CONTAINER, "mounts"), "mounts", lambda item: (parse_mount(item),),
        lambda mount: mount.target, _removed_mount, is_value=False,
    ),
    "network": ListOption(
        "network", ("task", "networks"), "networks", lambda item: (build.network(item),),
        lambda config: config.target, _removed_network, is_value=False, replaces=False,
    ),
    "secret": ListOption(
        "secret", (*CONTAINER, "secrets"), "secrets", lambda item: (build.secret(item),),
        lambda ref: named(ref).name, _removed_name, is_value=False, replaces=False,
    ),
    "config": ListOption(
        "config", (*CONTAINER, "configs"), "configs", lambda item: (build.config(item),),
        lambda ref: named(ref).name, _removed_name, is_value=False, replaces=False,
    ),
    "group": ListOption("group", (*CONTAINER, "groups"), "groups", _text, _itself),
    "host": ListOption("host entry", (*CONTAINER, "hosts"), "hosts", _text, _itself),
    "dns": ListOption("name server", (*_DNS, "nameservers"), "dns", _text, _itself),
    "dns_search": ListOption("search domain", (*_DNS, "search"), "dns", _text, _itself),
    "dns_option": ListOption("DNS option", (*_DNS, "options"), "dns", _text, _itself),
    "ulimit": ListOption(
        "ulimit", (*CONTAINER, "ulimits"), "ulimits", _ulimit, lambda limit: limit.name
    ),
    "generic_resource": ListOption(
        "generic resource", ("task", "resources", "reservations", "generic"), "generic",
        _generic, lambda resource: resource.kind,
    ),
}  # fmt: skip
"""Name → option. The keywords of :class:`ChangeForms` are these names with ``_add`` and ``_rm``."""

ABSENT: dict[Path, Any] = {("endpoint",): EndpointSpec(), _DNS: DNSConfig()}
"""The value of an optional part of a spec before its first entry."""


def split_forms(options: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Separate keywords that replace a value from those that add or remove entries.

    Raises :class:`InvalidArgument` if both are given for one list."""
    forms = {key: content for key, content in options.items() if key in ChangeForms.__annotations__}
    plain = {key: content for key, content in options.items() if key not in forms}
    for key in forms:
        whole = LIST_OPTIONS[_name(key)].whole
        if whole in plain:
            raise InvalidArgument(
                f"{whole} and {key} contradict each other",
                hint="give the whole, or what to add and remove",
            )
    return plain, forms


def apply_forms(
    spec: ServiceSpec, forms: Mapping[str, Any], *, network_id: Callable[[str], str] = _itself
) -> ServiceSpec:
    """Return ``spec`` with entries removed and added.

    ``network_id`` returns the id of a network from its name or id.

    Raises:
        InvalidArgument: a value is invalid, or two options contradict each other.
        NotFound: an entry to remove does not exist.
    """
    for name in dict.fromkeys(_name(key) for key in forms):
        form = LIST_OPTIONS[name]
        removed = [form.removal_key(item) for item in _items(forms.get(f"{name}_rm", ()))]
        added = [one for item in _items(forms.get(f"{name}_add", ())) for one in form.entries(item)]
        if name == "network":
            removed = [network_id(target) for target in removed]
            added = [attrs.evolve(one, target=network_id(one.target)) for one in added]
        spec = _changed(spec, form, removed, added)
    return spec


def form_networks(forms: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the names or ids of the networks in ``network_add`` and ``network_rm``."""
    keys = ("network_add", "network_rm")
    return tuple(build.network(item).target for key in keys for item in _items(forms.get(key, ())))


def _name(key: str) -> str:
    return key.rpartition("_")[0]


def _items(content: Any) -> list[Any]:
    """Return the argument as a list: the pairs of a mapping, or a single text or object."""
    if isinstance(content, Mapping):
        return [content] if "source" in content or "name" in content else list(content.items())
    if isinstance(content, (str, bytes, int)) or not isinstance(content, Iterable):
        return [content]
    return list(content)


def _changed(
    spec: ServiceSpec, form: ListOption, removed: list[Any], added: list[Any]
) -> ServiceSpec:
    present = _present(spec, form)
    _check(spec, form, present, removed, added)
    removal_key = dict.fromkeys(removed)
    kept = [item for item in present if form.key(item) not in removal_key]
    for item in added:
        key = form.key(item)
        place = next((i for i, one in enumerate(kept) if form.key(one) == key), None)
        if item in kept:
            continue
        if place is not None and form.replaces:
            kept[place] = item
        else:
            kept.append(item)
    content = dict(kept) if form.is_mapping else tuple(kept)
    result: ServiceSpec = put(spec, form.path, content)
    return result


def _check(
    spec: ServiceSpec, form: ListOption, present: list[Any], removed: list[Any], added: list[Any]
) -> None:
    """Refuse contradictions before anything is changed."""
    keys = dict.fromkeys(form.key(item) for item in present)
    for key in removed:
        if key not in keys:
            raise NotFound(f"service {spec.name} has no {form.what} {_shown(key)}")
        if removed.count(key) > 1:
            raise InvalidArgument(f"{form.what} {_shown(key)} is removed twice")
    removal_key = dict.fromkeys(removed)
    seen: list[Any] = []
    for item in added:
        key = form.key(item)
        if item in seen or (form.replaces and key in map(form.key, seen)):
            raise InvalidArgument(f"{form.what} {_shown(key)} is added twice")
        if key in removal_key and (form.is_value or item in present or _same(item, key, present)):
            raise InvalidArgument(
                f"{form.what} {_shown(key)} is both removed and added",
                hint="to change it, add it alone; to rotate a secret, add one of another name",
            )
        seen.append(item)
    if form.what == "network":
        for item in added:
            if item.target in keys and item.target not in removal_key:
                raise InvalidArgument(f"service is already attached to network {item.target}")


def _same(item: Any, key: Any, present: list[Any]) -> bool:
    """Return whether a reference by name equals an existing one, which has an id too."""
    return isinstance(item, (SecretReference, ConfigReference)) and _plain(item, key) in [
        _plain(one, key) for one in present
    ]


def _plain(ref: Any, name: str) -> Any:
    """Return a reference without its id, and with its default target filled in."""
    return attrs.evolve(renamed(ref, "", named(ref).name), target=ref.target or name)


def _present(spec: ServiceSpec, form: ListOption) -> list[Any]:
    content: Any = spec
    for depth, name in enumerate(form.path):
        content = getattr(content, name)
        if content is None:
            if form.path[: depth + 1] == CONTAINER:
                raise InvalidArgument(f"service {spec.name} has no containers to change")
            return []
    return list(content.items() if form.is_mapping else content)


def _shown(key: Any) -> str:
    if isinstance(key, Preference):
        return f"spread={key.spread}"
    if isinstance(key, tuple):
        return f"{key[0]}/{key[1]}"
    return str(key)


def put(value: Any, path: Path, content: Any, _above: Path = ()) -> Any:
    """Return ``value`` with ``content`` at ``path``, creating missing parts."""
    name, *rest = path
    if rest:
        inner = getattr(value, name)
        if inner is None:
            inner = ABSENT[(*_above, name)]
        content = put(inner, tuple(rest), content, (*_above, name))
    return attrs.evolve(value, **{name: content})
