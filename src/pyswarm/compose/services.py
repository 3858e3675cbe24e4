"""The keys of a service, and how each key is read."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import attrs

from pyswarm._base.document import MappingNode, ScalarNode
from pyswarm.compose import deploy
from pyswarm.compose.entry import Entry, Severity
from pyswarm.compose.envfiles import env_files, environment, merge_env_files
from pyswarm.compose.keys import (
    Ignored,
    IgnoredKey,
    Key,
    Keys,
    Merge,
    RejectedKey,
    concatenate,
    merge_by_name,
    merge_each,
    merge_values,
    section,
    take_later,
)
from pyswarm.compose.mounts import LONG_SYNTAX as LONG_VOLUME, merge_uses, tmpfs_uses, volume_uses
from pyswarm.compose.ports import LONG_SYNTAX as LONG_PORT, merge_ports, ports
from pyswarm.compose.security import security_options
from pyswarm.compose.values import (
    command,
    cpus,
    flag,
    labels,
    limit,
    name,
    one_or_more,
    seconds,
    size,
    text,
    texts,
    whole_number,
)
from pyswarm.compose.variables import Dialect
from pyswarm.errors import InvalidArgument
from pyswarm.model.images import ImageReference
from pyswarm.model.keywords.build import service_spec
from pyswarm.model.rules.limits import FILES, LABELS, MOUNTS, NETWORKS, VARIABLES
from pyswarm.model.settings import probes
from pyswarm.model.specs import RestartPolicy, Ulimit
from pyswarm.model.states import RestartCondition

DEFAULT_NETWORK = "default"
PREDEFINED_NETWORKS = ("host", "bridge", "none", "default")
"""Networks that every node has, and on which tasks have no DNS names."""

HAS_MISTAKES = "x-wrong"
"""The key that marks a service in which mistakes were found. Such a service gets no spec, because
its mistakes could cause misleading follow-up errors."""

USE_NAMES_HINT = "services find each other by name"
CONFIGURE_NODES_HINT = "configure it on the nodes"


def _image(entry: Entry) -> str:
    written = name(entry)
    try:
        ImageReference.parse(written)
    except InvalidArgument as error:
        raise entry.refuse(f"{written!r}: {error.message}", error.hint) from None
    return written


def _ulimits(entry: Entry) -> dict[str, Ulimit]:
    ulimits = {}
    for key, child in entry.named().items():
        if child.value.__class__ is ScalarNode:
            ulimits[key] = Ulimit(key, limit(child), limit(child))
            continue
        raw = child.fields({"soft": limit, "hard": limit})
        if len(raw) < 2:
            raise child.refuse("'soft' and 'hard' belong together")
        ulimits[key] = Ulimit(key, **raw)
    return ulimits


def hosts(entry: Entry) -> tuple[str, ...]:
    """Return ``IP NAME`` lines from a mapping, or from a list of ``NAME:IP`` or ``NAME=IP``. A name
    can have a list of addresses, or several that are separated by commas."""
    if entry.value.__class__ is MappingNode:
        named = sorted(entry.named().items())
        entries = [(child, key, ",".join(one_or_more(child))) for key, child in named]
    else:
        entries = []
        for item in entry.entries():
            key, _, addresses = text(item).partition("=" if "=" in text(item) else ":")
            entries.append((item, key, addresses))
    lines = []
    for child, key, addresses in entries:
        if not addresses or child.is_null:
            child.warn(f"{key!r} has no address, it is ignored", "write NAME:IP")
            continue
        for address in addresses.split(","):
            lines.append(f"{address.strip().removeprefix('[').removesuffix(']')} {key}")
    return tuple(lines)


def _name_servers(entry: Entry) -> tuple[str, ...]:
    """Read one or more addresses. Compose omits an empty one, which an unset variable produces."""
    servers = one_or_more(entry)
    return tuple(filter(None, servers)) if entry.notes.dialect == "compose" else servers


def _oom_score(entry: Entry) -> int:
    try:
        score = int(text(entry))
    except ValueError:
        score = SCORE_MAX + 1
    if abs(score) > SCORE_MAX:
        raise entry.wrong(f"a number from {-SCORE_MAX} to {SCORE_MAX}")
    return score


def _health_test(entry: Entry) -> tuple[str, ...]:
    if entry.value.__class__ is ScalarNode:
        return "CMD-SHELL", text(entry)
    test = texts(entry)
    if test and test[0] not in ("CMD", "CMD-SHELL", "NONE", *probes.FORMS):
        raise entry.refuse("this list would run no health check", "begin it with CMD")
    return test


SCORE_MAX = 1000  # proc(5), oom_score_adj
RESTARTS = ("", "no", "always", "unless-stopped", "on-failure")


def _restart(entry: Entry) -> RestartPolicy | str:
    """Read the restart policy. ``no`` removes the policy of an earlier file."""
    word, colon, attempts = text(entry).partition(":")
    if word not in RESTARTS or (colon and not attempts.isdecimal()):
        raise entry.wrong("one of no, always, unless-stopped, on-failure, on-failure:TIMES")
    if word == "on-failure":
        return RestartPolicy(RestartCondition.ON_FAILURE, max_attempts=int(attempts or 0))
    return RestartPolicy() if word in ("always", "unless-stopped") else word


# -- what a service uses: networks, secrets, configs, other services


@attrs.frozen
class ObjectUse:
    """A service's reference to a network, secret, config or other service, with its options and its
    location in the file."""

    key: str
    raw: Mapping[str, Any] = attrs.field(hash=False)
    entry: Entry = attrs.field(eq=False)


NETWORK_USE: Keys = {
    "aliases": Key(texts, concatenate),
    "driver_opts": Key(labels, merge_by_name),
    "ipv4_address": Ignored("addresses are assigned automatically; use service names"),
    "ipv6_address": Ignored("addresses are assigned automatically; use service names"),
    "link_local_ips": Ignored("addresses are assigned automatically"),
    "mac_address": Ignored("addresses are assigned automatically"),
    "priority": IgnoredKey(),
    "gw_priority": IgnoredKey(),
    "interface_name": IgnoredKey(),
}


def _file_mode(entry: Entry) -> int:
    written = text(entry)
    value = entry.value.value
    if not entry.value.plain:  # quoted, or from a variable
        try:
            value = int(written, 8 if written.startswith("0") else 10)
        except ValueError:
            value = -1
        if not written.startswith("0") and not set(written) & {"8", "9"}:
            raise entry.refuse(
                f"{written!r} is ambiguous: tools read it as octal or as decimal", "write 0440"
            )
    if not isinstance(value, int) or not 0 <= value <= 0o7777:
        raise entry.wrong("the mode of a file, like 0440")
    return value


FILE_USE: Keys = {
    "source": Key(name),
    "target": Key(name),
    "uid": Key(text),
    "gid": Key(text),
    "mode": Key(_file_mode),
}


def _named_uses(entry: Entry, read: Callable[[Entry], dict[str, Any]]) -> dict[str, ObjectUse]:
    """Read a list of names, or a mapping from names to the options that ``read`` parses."""
    if entry.value.__class__ is MappingNode:
        return {
            key: ObjectUse(key, {} if child.is_null else read(child), child)
            for key, child in entry.named().items()
        }
    return {text(item): ObjectUse(text(item), {}, item) for item in entry.entries()}


def _networks(entry: Entry) -> dict[str, ObjectUse]:
    return _named_uses(entry, lambda child: child.attempt(_network_use) or {})


def _network_use(entry: Entry) -> dict[str, Any]:
    return entry.fields(NETWORK_USE)


def _merge_network_use(old: ObjectUse, new: ObjectUse, dialect: Dialect) -> ObjectUse:
    earlier = dict(old.raw)
    if dialect == "stack" and new.entry.value.__class__ is MappingNode:
        earlier.pop("aliases", None)  # the docker CLI replaces them, even with none
    return attrs.evolve(new, raw=merge_values(NETWORK_USE, earlier, new.raw, dialect))


def _file_uses(entry: Entry) -> tuple[ObjectUse, ...]:
    return entry.each(_file_use)


def _file_use(entry: Entry) -> ObjectUse:
    is_name = entry.value.__class__ is ScalarNode
    raw = {"source": text(entry)} if is_name else entry.fields(FILE_USE, required="source")
    return ObjectUse(raw["source"], raw, entry)


def _merge_file_uses(
    directory: str, old: tuple[ObjectUse, ...], new: tuple[ObjectUse, ...], dialect: Dialect
) -> tuple[ObjectUse, ...]:
    """Merge two lists. A later file replaces all earlier uses of an object for the docker CLI, and
    the use with the same target for Compose. Targets are relative to ``directory``."""

    def identity(use: ObjectUse) -> str:
        target: str = use.raw.get("target", use.key)
        return posixpath.join(directory, target) if dialect == "compose" else use.key

    replaced = set(map(identity, new))
    return (*(use for use in old if identity(use) not in replaced), *new)


DEPENDENCY: dict[str, Callable[[Any], Any]] = {
    "condition": lambda entry: entry.word(
        "service_started", "service_healthy", "service_completed_successfully"
    ),
    "restart": flag,
    "required": flag,
}


def depends_on(entry: Entry) -> dict[str, ObjectUse]:
    """Read the services to wait for, each with its condition."""
    return _named_uses(entry, lambda child: child.fields(DEPENDENCY))


def _merge_dependency(old: ObjectUse, new: ObjectUse, dialect: Dialect) -> ObjectUse:
    """Return the later dependency. For Compose, a mapping keeps the options that it omits."""
    is_merged = dialect == "compose" and new.entry.value.__class__ is MappingNode
    return attrs.evolve(new, raw={**old.raw, **new.raw}) if is_merged else new


# -- the keys


def _merge_logging(old: dict[str, Any], new: dict[str, Any], dialect: Dialect) -> dict[str, Any]:
    """Merge logging options, if the driver is the same."""
    drivers = {raw["driver"] for raw in (old, new) if raw.get("driver")}
    if len(drivers) > 1:
        return new
    return {**old, **new, "options": {**old.get("options", {}), **new.get("options", {})}}


HEALTHCHECK: Keys = {
    "test": Key(_health_test),
    "interval": Key(seconds),
    "timeout": Key(seconds),
    "retries": Key(whole_number),
    "start_period": Key(seconds),
    "start_interval": Key(seconds),
    "disable": Key(flag),
}
LOGGING: Keys = {
    "driver": Key(text),
    "options": Key(labels, merge_by_name),
}
CREDENTIAL_SPEC: Keys = {
    "config": Key(name),
    "file": Key(name),
    "registry": Key(name),
}

EXTENDS: Keys = {
    "service": Key(name),
    "file": Key(name),
}


def _extends(entry: Entry) -> ObjectUse:
    is_name = entry.value.__class__ is ScalarNode
    raw = {"service": name(entry)} if is_name else entry.fields(EXTENDS, required="service")
    return ObjectUse(raw["service"], raw, entry)


def _links(entry: Entry) -> tuple[ObjectUse, ...]:
    return tuple(ObjectUse(name(item), {}, item) for item in entry.entries())


def _platform(entry: Entry) -> str:
    service_spec("platform", platforms=[name(entry)])  # rejects a malformed platform
    return name(entry)


def _size_or_unlimited(entry: Entry) -> int:
    return -1 if entry.value == "-1" else size(entry)


def _compose_key(read: Callable[[Entry], Any], merge: Merge = take_later) -> Key:
    """Return a key that ``docker stack deploy`` rejects."""
    return Key(read, merge, in_docker=False)


UNSUPPORTED_LIMIT = Ignored("use 'cpus' or 'deploy.resources'")
SERIOUS, HARMLESS = Severity.SERIOUS, Severity.HARMLESS

SERVICE: Keys = {
    "image": Key(_image),
    "command": Key(command),
    "entrypoint": Key(command),
    "environment": Key(environment, merge_by_name, limit=VARIABLES),
    "env_file": Key(env_files, merge_env_files),
    "working_dir": Key(text),
    "user": Key(text),
    "group_add": Key(texts, concatenate, in_docker=False),
    "hostname": Key(text),
    "init": Key(flag),
    "tty": Key(flag),
    "stdin_open": Key(flag),
    "read_only": Key(flag),
    "stop_signal": Key(text),
    "stop_grace_period": Key(seconds),
    "healthcheck": section(HEALTHCHECK),
    "labels": Key(labels, merge_by_name, limit=LABELS),
    "ports": Key(ports, merge_ports, LONG_PORT),
    "networks": Key(_networks, merge_each(_merge_network_use), NETWORK_USE, limit=NETWORKS),
    "volumes": Key(volume_uses, merge_uses, LONG_VOLUME, limit=MOUNTS),
    "secrets": Key(_file_uses, partial(_merge_file_uses, "/run/secrets"), FILE_USE, limit=FILES),
    "configs": Key(_file_uses, partial(_merge_file_uses, "/"), FILE_USE, limit=FILES),
    "deploy": section(deploy.DEPLOY),
    "depends_on": Key(depends_on, merge_each(_merge_dependency)),
    "logging": Key(lambda entry: entry.fields(LOGGING), _merge_logging, LOGGING),
    "dns": Key(_name_servers, concatenate),
    "dns_search": Key(one_or_more, concatenate),
    "extra_hosts": Key(hosts, concatenate),
    "cap_add": Key(texts, concatenate),
    "cap_drop": Key(texts, concatenate),
    "sysctls": Key(labels, merge_by_name),
    "ulimits": Key(_ulimits, merge_by_name),
    "oom_score_adj": Key(_oom_score),
    "isolation": Key(text),
    "credential_spec": section(CREDENTIAL_SPEC),
    "restart": Key(_restart),
    "extends": Key(_extends, take_later, EXTENDS),
    "profiles": Key(texts, concatenate),
    "scale": Key(whole_number),
    "cpus": Key(cpus),
    "cpu_quota": Key(limit),
    "cpu_period": Key(whole_number),
    "mem_limit": Key(size),
    "mem_reservation": Key(size),
    "pids_limit": Key(limit),
    "memswap_limit": _compose_key(_size_or_unlimited),
    "mem_swappiness": _compose_key(lambda entry: entry.number(100)),
    "tmpfs": Key(tmpfs_uses, merge_uses),
    "shm_size": Key(size),
    "volumes_from": Key(texts, concatenate),
    "volume_driver": _compose_key(name),
    "dns_opt": _compose_key(texts, concatenate),
    "network_mode": Key(text),
    "links": Key(_links, concatenate),
    "security_opt": Key(security_options, concatenate),
    "platform": _compose_key(_platform),
    "label_file": Key(env_files, merge_env_files),
    "build": Ignored("build and push the image first"),
    "container_name": Ignored("tasks are named SERVICE.SLOT.ID", HARMLESS),
    "expose": Ignored("services on one network reach all of each other's ports", HARMLESS),
    "external_links": Ignored(f"attach both to one network: {USE_NAMES_HINT}"),
    "privileged": Ignored("list the capabilities under cap_add", SERIOUS),
    "devices": Ignored("mount the devices under volumes"),
    "domainname": Ignored("include it in hostname"),
    "mac_address": Ignored(USE_NAMES_HINT),
    "pid": Ignored("each task has its own PID namespace"),
    "ipc": Ignored("each task has its own IPC namespace"),
    "uts": Ignored("each task has its own hostname"),
    "userns_mode": Ignored(CONFIGURE_NODES_HINT, SERIOUS),
    "cgroup_parent": Ignored(CONFIGURE_NODES_HINT),
    "cgroup": Ignored(CONFIGURE_NODES_HINT),
    "cgroupns_mode": Ignored(CONFIGURE_NODES_HINT),
    **dict.fromkeys(
        ("pull_policy", "pull_refresh_after"),
        Ignored("nodes pull the images that they do not have", HARMLESS),
    ),
    "develop": IgnoredKey(),
    "annotations": Ignored("use labels"),
    "attach": IgnoredKey(),
    "blkio_config": Ignored(CONFIGURE_NODES_HINT),
    "device_cgroup_rules": Ignored(CONFIGURE_NODES_HINT),
    "gpus": Ignored("reserve them: deploy.resources.reservations.generic_resources"),
    "post_start": Ignored("run it from the image's entrypoint"),
    "pre_stop": Ignored("handle the stop signal in the image"),
    "runtime": Ignored(CONFIGURE_NODES_HINT, SERIOUS),
    "storage_opt": Ignored(CONFIGURE_NODES_HINT),
    "oom_kill_disable": Ignored("see oom_score_adj"),
    **dict.fromkeys(("cpuset", "cpu_shares", "cpu_count", "cpu_percent"), UNSUPPORTED_LIMIT),
    **dict.fromkeys(("cpu_rt_runtime", "cpu_rt_period"), UNSUPPORTED_LIMIT),
    "use_api_socket": RejectedKey("mount /var/run/docker.sock under volumes"),
    "pre_start": RejectedKey("run it from the image's entrypoint"),
    "provider": RejectedKey("run the service from an image"),
    "models": RejectedKey("run the model server as a service"),
}
