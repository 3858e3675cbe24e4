"""Converts the services of a swarm back to a compose file.

Specs become the keys that :func:`~pyswarm.compose.load_stack` reads, written by the same writer as
merged files. The file is then read again, and each difference is reported, so that nothing is lost
silently.
"""

from __future__ import annotations

import json
import posixpath
from collections.abc import Iterable, Mapping
from typing import Any

import attrs

from pyswarm.compose.files import SECTIONS
from pyswarm.compose.loader import load_stack
from pyswarm.compose.mounts import BaseDirectories, VolumeUse
from pyswarm.compose.security import options_of
from pyswarm.compose.services import PREDEFINED_NETWORKS, ObjectUse
from pyswarm.compose.stack import IMAGE, NAMESPACE, ExportedStack
from pyswarm.compose.writer import merged_document
from pyswarm.errors import InvalidArgument
from pyswarm.model.images import ImageReference
from pyswarm.model.labels import FrozenDict
from pyswarm.model.objects import Config, Network, Node, Service
from pyswarm.model.resources import NANO
from pyswarm.model.rules.differences import differences
from pyswarm.model.settings.code import has_code
from pyswarm.model.settings.env_secrets import env_secrets_of
from pyswarm.model.settings.image_platforms import OWN_PLATFORMS_LABEL
from pyswarm.model.settings.label_settings import fields_as_labels
from pyswarm.model.settings.references import comparable, reference_parts, with_networks
from pyswarm.model.specs import (
    MODE_WORDS,
    ConfigSpec,
    ContainerSpec,
    CredentialSpec,
    EndpointSpec,
    Mount,
    NetworkSpec,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
    VolumeOptions,
    concurrency,
    with_limit,
)
from pyswarm.model.states import EndpointMode, MountType

# The base directory for re-reading the exported file; no node path is relative to it.
FOLDER = "/export"


def export_stack(
    name: str,
    services: Iterable[Service],
    *,
    networks: Iterable[Network] = (),
    configs: Iterable[Config] = (),
    contents: Mapping[str, bytes] = FrozenDict(),
    nodes: Iterable[Node] = (),
) -> ExportedStack:
    """Return the compose file from which ``load_stack(name, …)`` makes the same ``services``.

    ``services`` may belong to the stack ``name``, but need not; other services get the stack's
    label and name prefix when the file is deployed. ``networks`` and ``configs`` are the swarm's
    objects, of which the file contains only the objects that a service uses. Secrets appear by name
    only, since their contents cannot be read. ``contents`` maps the names of configs to their
    payloads. The labels of ``nodes`` are listed under ``x-nodes``, which a deployment ignores.
    """
    network_specs = {network.id: network.spec for network in networks}
    config_specs = {config.spec.name: config.spec for config in configs}
    return _Export(name, network_specs, config_specs, contents).of(tuple(services), tuple(nodes))


@attrs.define(eq=False, repr=False)
class _Export:
    _stack: str
    _networks: Mapping[str, NetworkSpec]  # by id
    _configs: Mapping[str, ConfigSpec]  # by name
    _contents: Mapping[str, bytes]
    _raw: dict[str, dict[str, Any]] = attrs.Factory(lambda: {kind: {} for kind in SECTIONS})
    _owners: set[str] = attrs.Factory(set)  # the services' stacks, whose objects the file defines
    _files: dict[str, bytes] = attrs.Factory(dict)
    _notes: dict[str, None] = attrs.Factory(dict)

    def of(self, services: tuple[Service, ...], nodes: tuple[Node, ...]) -> ExportedStack:
        specs = {}
        self._owners = {
            self._stack,
            *(service.spec.labels.get(NAMESPACE, "") for service in services),
        }
        for service in services:
            key = self._key(service.spec.name)
            if service.spec.task.container is None:
                self._note(f"service {service.spec.name} runs no container: it is left out")
                continue
            if service.owner:
                self._note(f"service {service.spec.name} has an owner, which a file cannot express")
            if env_secrets_of(service.spec.task.container):
                self._note(f"service {service.spec.name} has env_secrets: Docker makes them files")
            specs[key] = self._with_network_names(service.spec)
            self._raw["services"][key] = self._service(key, specs[key])
        data = merged_document(self._raw, BaseDirectories(FOLDER, ""))
        labels = {
            node.hostname or node.id: dict(node.spec.labels) for node in nodes if node.spec.labels
        }
        if labels:
            data["x-nodes"] = labels
            self._note("labels of nodes are under x-nodes: set them on the nodes there")
        for key in self._raw["secrets"]:
            full = self._raw["secrets"][key]["name"]
            self._note(f"secret {full} has to be created: its content cannot be read")
        self._compare(data, specs)
        return ExportedStack(self._stack, data, self._files, tuple(self._notes))

    def _note(self, text: str) -> None:
        self._notes.setdefault(text)

    def _key(self, name: str) -> str:
        """Return the name in the file of the object that the swarm calls ``name``."""
        return name.removeprefix(f"{self._stack}_")

    def _with_network_names(self, spec: ServiceSpec) -> ServiceSpec:
        """Return ``spec`` with the names of networks in place of their ids."""
        names = {id: network.name for id, network in self._networks.items()}
        return with_networks(spec, lambda id: names.get(id, id))

    # -- a service

    def _service(self, key: str, spec: ServiceSpec) -> dict[str, Any]:
        task, container = spec.task, spec.task.container
        assert container is not None
        dns = container.dns
        account = container.privileges.credential_spec if container.privileges else None
        raw: dict[str, Any] = {
            "image": _image(spec),
            "entrypoint": container.command,
            "command": container.args,
            "environment": dict(map(_variable, container.env)),
            "working_dir": container.dir,
            "user": container.user,
            "group_add": container.groups,
            "hostname": container.hostname,
            "init": container.init,
            "tty": container.tty,
            "stdin_open": container.open_stdin,
            "read_only": container.read_only,
            "stop_signal": container.stop_signal,
            "healthcheck": _without_empty(attrs.asdict(container.healthcheck))
            if container.healthcheck
            else None,
            "labels": _without(container.labels, NAMESPACE),
            "ports": spec.endpoint.ports if spec.endpoint else (),
            "networks": dict(self._network(key, attachment) for attachment in task.networks),
            "volumes": tuple(map(self._volume, container.mounts)),
            "secrets": tuple(self._file("secrets", secret) for secret in container.secrets),
            "configs": tuple(
                self._file("configs", config) for config in container.configs if not config.runtime
            ),
            "extra_hosts": container.hosts,
            "dns": dns.nameservers if dns else (),
            "dns_search": dns.search if dns else (),
            "dns_opt": dns.options if dns else (),
            "security_opt": options_of(container.privileges),
            "cap_add": container.capability_add,
            "cap_drop": container.capability_drop,
            "sysctls": dict(container.sysctls),
            "ulimits": {ulimit.name: ulimit for ulimit in container.ulimits},
            "oom_score_adj": container.oom_score_adj,
            "isolation": container.isolation,
            "credential_spec": self._credential_spec(container, account) if account else None,
            "logging": _without_empty(
                {"driver": task.log_driver.name, "options": task.log_driver.options}
            )
            if task.log_driver
            else None,
            "deploy": _deploy(spec),
        }
        cleaned = _without_empty(raw)
        # 0 is kept, because it differs from the default.
        if container.stop_grace_period is not None:
            cleaned["stop_grace_period"] = container.stop_grace_period
        return cleaned

    def _network(self, key: str, attachment: Any) -> tuple[str, ObjectUse]:
        target = attachment.target
        name = self._key(target)
        if name not in self._raw["networks"]:
            self._raw["networks"][name] = self._network_keys(name, target)
        aliases = list(attachment.aliases)
        if target not in PREDEFINED_NETWORKS and aliases[-1:] == [key]:
            aliases.pop()
        raw = _without_empty({"aliases": tuple(aliases), "driver_opts": attachment.driver_options})
        return name, ObjectUse(name, raw, None)  # type: ignore[arg-type]

    def _network_keys(self, key: str, name: str) -> dict[str, Any]:
        if name in PREDEFINED_NETWORKS:
            return {"name": name, "external": True}
        spec = next((network for network in self._networks.values() if network.name == name), None)
        if spec is None or spec.labels.get(NAMESPACE, self._stack) not in self._owners:
            self._note(f"network {name} must already exist: it belongs to another stack")
            return {"name": name, "external": True}
        ipam = {
            "driver": spec.ipam.driver,
            "config": spec.ipam.configs,
            "options": spec.ipam.options,
        }
        return _without_empty(
            {
                "name": "" if name == f"{self._stack}_{key}" else name,
                "driver": spec.driver,
                "driver_opts": spec.driver_options,
                "labels": _without(spec.labels, NAMESPACE),
                "attachable": spec.attachable,
                "internal": spec.internal,
                "enable_ipv6": spec.ipv6,
                "ipam": _without_empty(ipam),
            }
        )

    def _volume(self, mount: Mount) -> VolumeUse:
        raw: dict[str, Any] = {
            "type": str(mount.type),
            "source": mount.source,
            "target": mount.target,
            "read_only": mount.read_only,
            "consistency": mount.consistency,
        }
        if mount.bind and mount.bind.propagation:
            raw["bind"] = {"propagation": mount.bind.propagation}
        if mount.tmpfs:
            raw["tmpfs"] = _without_empty(
                {"size": mount.tmpfs.size_bytes, "mode": mount.tmpfs.mode}
            )
        options = mount.volume or VolumeOptions()
        if mount.type is MountType.VOLUME:
            raw["volume"] = _without_empty({"nocopy": options.no_copy, "subpath": options.subpath})
            if mount.source:
                raw["source"] = self._named_volume(mount.source, options)
                self._note(f"volume {mount.source} is exported without its data")
        return VolumeUse(_without_empty(raw), None)  # type: ignore[arg-type]

    def _named_volume(self, name: str, options: VolumeOptions) -> str:
        key = self._key(name)
        if options.labels.get(NAMESPACE) not in self._owners:
            self._raw["volumes"][key] = {"name": name, "external": True}
            return key
        raw = {
            "name": "" if name == f"{self._stack}_{key}" else name,
            "driver": options.driver,
            "driver_opts": options.driver_options,
            "labels": _without(options.labels, NAMESPACE),
        }
        self._raw["volumes"][key] = _without_empty(raw)
        return key

    def _file(self, kind: str, reference: Any) -> ObjectUse:
        name = reference_parts(reference).name
        key = self._payload(kind, name)
        raw = {
            "source": key,
            "target": reference.target or name,
            "uid": reference.uid,
            "gid": reference.gid,
            "mode": reference.mode,
        }
        for field, usual in (("uid", "0"), ("gid", "0"), ("mode", 0o444)):
            if raw[field] == usual:
                del raw[field]
        return ObjectUse(key, raw, None)  # type: ignore[arg-type]

    def _payload(self, kind: str, name: str) -> str:
        """Put a secret or config into the file; return its key."""
        key = self._key(name)
        section = self._raw[kind]
        if key in section:
            return key
        spec, content = self._configs.get(name), self._contents.get(name)
        if kind == "secrets" or spec is None or content is None:
            section[key] = {"name": name, "external": True}
            if kind == "configs":
                self._note(f"config {name} must already exist: its content is not known")
            return key
        if has_code(spec):  # other services may share the part, so no stack can own it
            section[key] = {"name": name, "external": True}
            self._files[posixpath.join("configs", name)] = content
            self._note(
                "the code of services is in configs/pyswarm-code-*: in another swarm, create a "
                "config from each of these files, with the file's name, just before you deploy"
            )
            return key
        raw = {
            "name": "" if name == f"{self._stack}_{key}" else name,
            "labels": _without(spec.labels, NAMESPACE),
            "template_driver": spec.templating,
        }
        text = _text(content)
        if text is None:
            path = posixpath.join("configs", key)
            self._files[path] = content
        section[key] = {**_without_empty(raw), **({"content": text} if text else {"file": path})}
        return key

    def _credential_spec(self, container: ContainerSpec, account: CredentialSpec) -> dict[str, str]:
        ids = {
            config.config_id: config.config_name for config in container.configs if config.config_id
        }
        name = ids.get(account.config, account.config)
        config = self._payload("configs", name) if name else ""
        return _without_empty(
            {"config": config, "file": account.file, "registry": account.registry}
        )

    # -- checking the exported file

    def _compare(self, data: Mapping[str, Any], specs: Mapping[str, ServiceSpec]) -> None:
        """Load the exported file with :func:`load_stack`, and add a note for each difference from
        the original specs."""
        text = json.dumps(data).encode()
        files = {posixpath.join(FOLDER, path): content for path, content in self._files.items()}
        files["stack.yml"] = text
        try:
            read = load_stack(
                self._stack, ["stack.yml"], env={}, read=files.__getitem__, folder=FOLDER
            )
        except InvalidArgument as error:
            for mistake in error.details["mistakes"]:
                self._note(f"{mistake['at']} has to be changed: {mistake['message']}")
            return
        for key, spec in specs.items():
            again = read.services[f"{self._stack}_{key}"]
            if spec.name != again.name:
                self._note(f"service {spec.name} is called {again.name} in a stack")
            for difference in differences(comparable_spec(spec, key), comparable_spec(again, key)):
                self._note(
                    f"service {spec.name} differs when deployed from this file: {difference}"
                )


def comparable_spec(spec: ServiceSpec, key: str = "") -> ServiceSpec:
    """Return ``spec`` without what may differ between equivalent specs: ids, digests, credentials,
    the labels of a stack, the alias ``key``, the order of values, and the form of a job's limit."""
    task, container = spec.task, spec.task.container
    assert container is not None
    container = attrs.evolve(
        container,
        image=_image(spec),
        env=tuple(sorted(container.env)),
        labels=_without(container.labels, NAMESPACE),
        secrets=_by_name(container.secrets),
        configs=_by_name(container.configs),
        mounts=tuple(map(_plain_mount, container.mounts)),
        registry_auth="",
        pids_limit=container.pids_limit or task.resources.limits.pids,
    )
    limits = attrs.evolve(task.resources.limits, pids=container.pids_limit)
    networks = [
        attrs.evolve(
            attachment, aliases=tuple([alias for alias in attachment.aliases if alias != key])
        )
        for attachment in sorted(task.networks, key=lambda network: network.target)
    ]
    task = attrs.evolve(
        task,
        container=container,
        networks=tuple(networks),
        resources=attrs.evolve(task.resources, limits=limits),
        placement=attrs.evolve(task.placement, platforms=()),  # platforms come from a registry
        force_update=0,
        given=(),
    )
    endpoint = spec.endpoint or EndpointSpec()
    ports = tuple(sorted(endpoint.ports, key=repr))
    return attrs.evolve(
        spec,
        name="",
        task=task,
        mode=with_limit(spec.mode) if isinstance(spec.mode, ReplicatedJob) else spec.mode,
        labels=_without(spec.labels, NAMESPACE, IMAGE, OWN_PLATFORMS_LABEL),
        endpoint=attrs.evolve(endpoint, ports=ports),
    )


def _by_name(references: Iterable[Any]) -> tuple[Any, ...]:
    """Return references to secrets or configs without their ids, each with its file name as its
    target, sorted by target."""
    normalized = map(comparable, references)
    return tuple(sorted(normalized, key=lambda ref: (ref.target, reference_parts(ref).name)))


def _plain_mount(mount: Mount) -> Mount:
    if mount.volume is not None:
        volume = attrs.evolve(mount.volume, labels=_without(mount.volume.labels, NAMESPACE))
        mount = attrs.evolve(mount, volume=volume)
    return attrs.evolve(
        mount,
        bind=None if mount.bind == type(mount.bind)() else mount.bind,
        volume=None if mount.volume == VolumeOptions() else mount.volume,
    )


def _image(spec: ServiceSpec) -> str:
    """Return the image as it was written in the stack's file, unless the service's image has been
    changed since."""
    assert spec.task.container is not None
    image = spec.task.container.image
    written = spec.labels.get(IMAGE, "")
    try:
        known = ImageReference.parse(image)
        if written and ImageReference.parse(written).names_same_as(known):
            return written
        return str(attrs.evolve(known, digest="") if known.tag else known)
    except InvalidArgument:
        return image


def _without_empty(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Drop the keys without a value."""
    return {key: value for key, value in raw.items() if value or (value is False and key == "init")}


def _without(labels: Mapping[str, str], *names: str) -> dict[str, str]:
    return {key: value for key, value in labels.items() if key not in names}


def _variable(text: str) -> tuple[str, str | None]:
    name, sign, value = text.partition("=")
    return name, value if sign else None


def _text(content: bytes) -> str | None:
    """Return the content as a string that YAML can hold, or None."""
    try:
        text = content.decode()
    except UnicodeDecodeError:
        return None
    return (
        text
        if text and all(character.isprintable() or character in "\n\t" for character in text)
        else None
    )


def _deploy(spec: ServiceSpec) -> dict[str, Any]:
    """Return the ``deploy`` section: the number of tasks, their placement, and how they change."""
    spec = fields_as_labels(spec)
    task = spec.task
    limits, reserved = task.resources.limits, task.resources.reservations
    pids = limits.pids or (task.container.pids_limit if task.container else 0)
    resources = {
        "limits": _amounts(limits, pids=pids),
        "reservations": _amounts(reserved, generic_resources=reserved.generic),
    }
    placement = {
        "constraints": task.placement.constraints,
        "preferences": task.placement.preferences,
        "max_replicas_per_node": task.placement.max_replicas,
    }
    raw = {
        "labels": _without(spec.labels, NAMESPACE, IMAGE, OWN_PLATFORMS_LABEL),
        "endpoint_mode": _endpoint_mode(spec),
        "resources": _without_empty(resources),
        "restart_policy": _restart(task),
        "update_config": _update_section(spec.update),
        "rollback_config": _update_section(spec.rollback),
        "placement": _without_empty(placement),
    }
    return {**_mode(spec), **_without_empty(raw)}


def _mode(spec: ServiceSpec) -> dict[str, Any]:
    match spec.mode:
        case Replicated(replicas=count):
            return {"replicas": count}
        case ReplicatedJob() as job:
            return {"mode": "replicated-job", "replicas": concurrency(job)}
    return {"mode": MODE_WORDS[type(spec.mode)]}


def _endpoint_mode(spec: ServiceSpec) -> str:
    mode = spec.endpoint.mode if spec.endpoint else EndpointMode.VIP
    return "" if mode is EndpointMode.VIP else str(mode)


def _amounts(amounts: Any, **more: Any) -> dict[str, Any]:
    cpus = f"{amounts.nano_cpus / NANO:.9f}".rstrip("0").rstrip(".") if amounts.nano_cpus else ""
    return _without_empty({"cpus": cpus, "memory": amounts.memory_bytes, **more})


def _restart(task: TaskSpec) -> dict[str, Any] | None:
    if task.restart is None:
        return None
    policy = task.restart
    delay = {} if policy.delay is None else {"delay": policy.delay}
    raw = {"max_attempts": policy.max_attempts, "window": policy.window}
    return {"condition": str(policy.condition), **delay, **_without_empty(raw)}


def _update_section(config: UpdateConfig | None) -> dict[str, Any] | None:
    if config is None:
        return None
    raw = {key: value for key, value in attrs.asdict(config).items() if value is not None}
    return {**raw, "failure_action": str(config.failure_action), "order": str(config.order)}
