"""Converts services of a stack file to the model's specs.

Lists whose order the file does not define are sorted as the docker CLI sorts them, so that the CLI
and pyswarm deploy identical services.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

import attrs

from pyswarm.compose import deploy
from pyswarm.compose.entry import Entry
from pyswarm.compose.mounts import BaseDirectories, mounts
from pyswarm.compose.resources import SharedResource, undefined_error
from pyswarm.compose.security import privileges
from pyswarm.compose.services import DEFAULT_NETWORK, PREDEFINED_NETWORKS, ObjectUse
from pyswarm.compose.stack import IMAGE, NAMESPACE
from pyswarm.model.images import ImageReference
from pyswarm.model.keywords.build import KEYWORDS, service_spec
from pyswarm.model.keywords.keyword_rules import environment
from pyswarm.model.resources import Limits, ResourceRequirements, Resources
from pyswarm.model.settings.references import reference_parts
from pyswarm.model.specs import (
    LIMITS,
    PLACEMENT,
    RESERVATIONS,
    RESOURCES,
    WINDOW,
    ConfigReference,
    CredentialSpec,
    DNSConfig,
    Healthcheck,
    LogDriver,
    Mount,
    NetworkAttachmentConfig,
    Placement,
    SecretReference,
    ServiceSpec,
    TaskSpec,
    VolumeOptions,
)
from pyswarm.model.states import MountType

R = TypeVar("R", SecretReference, ConfigReference)

NO_PLACEMENT = Placement()
NO_LIMITS, NO_RESOURCES, NO_REQUIREMENTS = Limits(), Resources(), ResourceRequirements()

ALL = "ALL"
DNS_KEYS = ("dns", "dns_search", "dns_opt")  # in the order of the fields of ``DNSConfig``


@attrs.frozen
class Origin:
    """The locations of an object: its entry in each file that defines it, in the order of the
    files."""

    entries: tuple[Entry, ...]

    def find(self, *keys: str) -> Entry:
        """Return the entry at the path ``keys`` from the last file that has it, or the object's
        first entry if no file has it."""
        for entry in reversed(self.entries):
            for key in keys:
                if key not in (entry.value or ()):
                    break
                entry = entry.at(key)
            else:
                return entry
        return self.entries[0]


@attrs.frozen
class StackContext:
    """The common data of a stack's services: its name, objects by kind, and base directory."""

    stack: str
    networks: Mapping[str, SharedResource]
    volumes: Mapping[str, SharedResource]
    secrets: Mapping[str, SharedResource]
    configs: Mapping[str, SharedResource]
    base: BaseDirectories
    read: Callable[[str, Entry], bytes]
    """Returns the content of a file that a service names."""


def spec_of(key: str, raw: Mapping[str, Any], origin: Origin, shared: StackContext) -> ServiceSpec:
    """Return the spec of the service ``key``. Raises ``InvalidArgument`` with the location of the
    mistake."""
    if "image" not in raw:
        hint = "a swarm does not build images: push the image, and give its name"
        raise origin.find().refuse("'image' is missing", hint)
    raw_deploy = raw.get("deploy", {})
    if "replicas" in raw_deploy and raw_deploy.get("mode", "replicated").startswith("global"):
        entry = origin.find("deploy", "replicas")
        raise entry.refuse(f"replicas cannot be used with mode {raw_deploy['mode']!r}")
    stack_label = {NAMESPACE: shared.stack}
    added, dropped = _capabilities(raw.get("cap_add", ()), raw.get("cap_drop", ()))
    keywords = {
        # A key that is also a keyword of ``service_spec`` is passed as it is, unless it is
        # converted below.
        **{name: content for name, content in raw.items() if name in KEYWORDS},
        **deploy.options(raw_deploy),
        "image": _image(raw["image"], origin),
        "command": raw.get("entrypoint"),
        "args": raw.get("command"),
        "env": sorted(environment(raw.get("environment", {}))),
        "labels": {**raw_deploy.get("labels", {}), **stack_label, IMAGE: raw["image"]},
        "container_labels": {**raw.get("labels", {}), **stack_label},
        "workdir": raw.get("working_dir"),
        "ports": sorted(raw.get("ports", ()), key=lambda port: port.published_port),
        "groups": raw.get("group_add"),
        "open_stdin": raw.get("stdin_open"),
        "hosts": raw.get("extra_hosts"),
        "cap_add": added,
        "cap_drop": dropped,
        "restart": deploy.restart_policy(raw_deploy.get("restart_policy"), raw.get("restart")),
        "healthcheck": _health(raw.get("healthcheck"), origin),
        "mounts": _mounts(raw, shared),
        "networks": _attachments(key, raw, shared, origin.find()),
        "platforms": [raw["platform"]] if "platform" in raw else None,
        "secrets": _files(SecretReference, "secret", raw.get("secrets", ()), shared.secrets),
        "configs": _configs(raw, shared.configs),
        "ulimits": [ulimit for _, ulimit in sorted(raw.get("ulimits", {}).items())],
        "privileges": privileges(
            _credentials(raw, shared.configs, origin), raw.get("security_opt", ()), shared.read
        ),
    }
    if any(key in raw for key in DNS_KEYS):
        keywords["dns"] = DNSConfig(*(raw.get(key, ()) for key in DNS_KEYS))
    if "logging" in raw:
        logging = raw["logging"]
        keywords["log_driver"] = LogDriver(logging.get("driver", ""), logging.get("options", {}))
    options: Any = {key: value for key, value in keywords.items() if value is not None}
    spec = service_spec(f"{shared.stack}_{key}", **options)
    return attrs.evolve(spec, task=_as_sent(_with_swap(spec.task, raw), raw_deploy))


def check_uses(key: str, raw: Mapping[str, Any], origin: Origin, shared: StackContext) -> None:
    """Report an invalid image and undefined references for a service whose other errors prevent
    building its spec."""
    if "image" in raw:
        _image(raw["image"], origin)
    _attachments(key, raw, shared, origin.find())
    _files(SecretReference, "secret", raw.get("secrets", ()), shared.secrets)
    _files(ConfigReference, "config", raw.get("configs", ()), shared.configs)
    mounts(raw.get("volumes", ()), shared.volumes, shared.base)


def _image(written: str, origin: Origin) -> str:
    """Return the image with its tag. An invalid image is collected as a mistake."""
    with origin.find("image").collecting_errors():
        return str(ImageReference.parse(written).tagged)
    return written


def _mounts(raw: Mapping[str, Any], shared: StackContext) -> list[Mount]:
    all_mounts = mounts(raw.get("volumes", ()), shared.volumes, shared.base)
    for index, mount in enumerate(all_mounts if "volume_driver" in raw else ()):
        options = mount.volume or VolumeOptions()
        if mount.type is MountType.VOLUME and not options.driver:
            options = attrs.evolve(options, driver=raw["volume_driver"])
            all_mounts[index] = attrs.evolve(mount, volume=options)
    return all_mounts


def _with_swap(task: TaskSpec, raw: Mapping[str, Any]) -> TaskSpec:
    """Add the swap settings. Compose limits memory plus swap, and a swarm limits swap alone."""
    total = raw.get("memswap_limit", 0)
    swap = total - task.resources.limits.memory_bytes if total > 0 else total or None
    resources = attrs.evolve(
        task.resources, swap_bytes=swap, memory_swappiness=raw.get("mem_swappiness")
    )
    return attrs.evolve(task, resources=resources)


def _as_sent(task: TaskSpec, raw_deploy: Mapping[str, Any]) -> TaskSpec:
    """Return the task in the form in which the Engine API receives it."""
    if pids := task.resources.limits.pids:
        assert task.container is not None
        task = attrs.evolve(task, container=attrs.evolve(task.container, pids_limit=pids))
    return attrs.evolve(task, given=_empty_parts(task, raw_deploy))


def _empty_parts(task: TaskSpec, raw_deploy: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the names of empty parts that the docker CLI sends."""
    resources, empty_parts = raw_deploy.get("resources", {}), []
    if "limits" in resources and task.resources.limits == NO_LIMITS:
        empty_parts.append(LIMITS)
    if "reservations" in resources and task.resources.reservations == NO_RESOURCES:
        empty_parts.append(RESERVATIONS)
    if not empty_parts and task.resources == NO_REQUIREMENTS:
        empty_parts.append(RESOURCES)
    if task.placement == NO_PLACEMENT:
        empty_parts.append(PLACEMENT)
    if raw_deploy.get("restart_policy", {}).get("window") == 0:
        empty_parts.append(WINDOW)
    return tuple(empty_parts)


def _attachments(
    key: str, service: Mapping[str, Any], shared: StackContext, entry: Entry
) -> list[NetworkAttachmentConfig]:
    """Return the service's network attachments, sorted by network name; the service's own name is
    the last of its aliases."""
    if service.get("network_mode") == "none":
        return []
    attachments = []
    uses = service.get("networks") or {DEFAULT_NETWORK: ObjectUse(DEFAULT_NETWORK, {}, entry)}
    for name, use in uses.items():
        if name not in shared.networks:
            use.entry.note(undefined_error("network", name, shared.networks, use.entry))
            continue
        target, raw = shared.networks[name].name, use.raw
        own_alias = () if target in PREDEFINED_NETWORKS else (key,)
        attachments.append(
            NetworkAttachmentConfig(
                target=target,
                aliases=(*raw.get("aliases", ()), *own_alias),
                driver_options=raw.get("driver_opts", {}),
            )
        )
    return sorted(attachments, key=lambda attachment: attachment.target)


def _files(
    cls: type[R], kind: str, uses: Iterable[ObjectUse], known: Mapping[str, SharedResource]
) -> list[R]:
    """Return the references to secrets or configs, sorted by name."""
    references: dict[str, R] = {}
    for use in uses:
        if use.key not in known:
            use.entry.note(undefined_error(kind, use.key, known, use.entry))
            continue
        more = {key: use.raw[key] for key in ("uid", "gid", "mode") if key in use.raw}
        target = use.raw.get("target", use.key)
        if target in references:
            use.entry.note(use.entry.refuse(f"another {kind} already has the target {target!r}"))
        references[target] = cls("", known[use.key].name, target, **more)
    return sorted(references.values(), key=lambda reference: reference_parts(reference).name)


def _configs(raw: Mapping[str, Any], known: Mapping[str, SharedResource]) -> list[ConfigReference]:
    """Return the references to configs, including the config of a Windows credential spec, which is
    not mounted as a file."""
    references = _files(ConfigReference, "config", raw.get("configs", ()), known)
    account = raw.get("credential_spec", {}).get("config")
    if account in known:
        references.append(ConfigReference("", known[account].name, runtime=True))
    return sorted(references, key=lambda config: config.config_name)


def _credentials(
    raw: Mapping[str, Any], configs: Mapping[str, SharedResource], origin: Origin
) -> CredentialSpec | None:
    account = raw.get("credential_spec")
    if not account:
        return None
    entry = origin.find("credential_spec")
    if len(account) > 1:
        raise entry.refuse("only one of 'config', 'file' and 'registry' can be given")
    if "config" not in account:
        return CredentialSpec(**account)
    if account["config"] not in configs:
        raise undefined_error("config", account["config"], configs, entry)
    return CredentialSpec(config=configs[account["config"]].name)


def _health(raw: Mapping[str, Any] | None, origin: Origin) -> Healthcheck | None:
    if raw is None:
        return None
    times = {key: value for key, value in raw.items() if key != "disable"}
    if not raw.get("disable"):
        return Healthcheck(**times)
    if raw.get("test"):
        raise origin.find("healthcheck", "disable").refuse("'test' and 'disable' contradict")
    return Healthcheck(test=("NONE",))


def _capabilities(add: Iterable[str], drop: Iterable[str]) -> tuple[list[str], list[str]]:
    """Return the sorted full names of the capabilities to add and to drop. A capability in both
    lists is added and not dropped."""
    added, dropped = _full_names(add), _full_names(drop)
    return sorted(added), sorted(dropped - added)


def _full_names(capabilities: Iterable[str]) -> set[str]:
    upper = {capability.strip().upper() for capability in capabilities} - {"", "RESET"}
    return (
        {ALL}
        if ALL in upper
        else {f"CAP_{capability.removeprefix('CAP_')}" for capability in upper}
    )
