"""Reads and rewrites the references of a service's spec to networks, secrets and configs.

Secrets and configs are identified by their ids. Their names may change, as a version of a stack's
secret can take the name of the previous version. Specs that were written earlier still have the old
names.
"""

from __future__ import annotations

import posixpath
from binascii import crc32
from collections.abc import Callable, Iterable
from typing import Any, Literal, NamedTuple

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.specs import (
    ConfigReference,
    ContainerSpec,
    SecretReference,
    ServiceSpec,
    TaskSpec,
)

NameOf = Callable[[str, str], str]
"""``name_of(kind, id)``: the object's name; "" if it is unknown."""
Reference = SecretReference | ConfigReference

SECRETS_ROOT = "/run/secrets"
CONFIGS_ROOT = "/"  # the directory of relative targets in the task


class ReferenceParts(NamedTuple):
    """The parts of a reference. ``file`` is "" for a config that is for the runtime alone."""

    kind: Literal["secret", "config"]
    id: str
    name: str
    file: str


def reference_parts(reference: Reference) -> ReferenceParts:
    """Return the object that ``reference`` names, and the file that the task gets."""
    target = reference.target
    if isinstance(reference, SecretReference):
        id, name = reference.secret_id, reference.secret_name
        return ReferenceParts("secret", id, name, target or name)
    id, name = reference.config_id, reference.config_name
    return ReferenceParts("config", id, name, "" if reference.runtime else target or name)


def with_id_and_name(reference: Any, id: str, name: str) -> Any:
    """Return ``reference`` with this id and name. Its target file stays the same."""
    kind, _, old, file = reference_parts(reference)
    target = reference.target if name == old else file
    return attrs.evolve(reference, target=target, **{f"{kind}_id": id, f"{kind}_name": name})


def comparable(reference: Reference) -> Reference:
    """Return ``reference`` without its id, and with its default target filled in."""
    _, _, name, file = reference_parts(reference)
    named: Reference = with_id_and_name(reference, "", name)
    return attrs.evolve(named, target=file)


def references(spec: TaskSpec) -> tuple[Reference, ...]:
    """Return the references to secrets, followed by the references to configs."""
    container = spec.container
    return () if container is None else (*container.secrets, *container.configs)


def target_path(root: str, target: str) -> str:
    """Return the absolute, normalised path of a target. ``..`` cannot leave the root directory."""
    return "/" + posixpath.normpath(posixpath.join("/", root, target)).lstrip("/")


def with_container(spec: ServiceSpec, **changes: Any) -> ServiceSpec:
    """Return ``spec`` with these fields of its container changed."""
    assert spec.task.container is not None
    container = attrs.evolve(spec.task.container, **changes)
    return attrs.evolve(spec, task=attrs.evolve(spec.task, container=container))


def with_networks(spec: ServiceSpec, target_of: Callable[[str], str]) -> ServiceSpec:
    """Return ``spec`` with ``target_of(target)`` for each network: from names to ids, or back."""
    old = spec.task.networks
    networks = tuple([attrs.evolve(config, target=target_of(config.target)) for config in old])
    if networks == old:
        return spec
    return attrs.evolve(spec, task=attrs.evolve(spec.task, networks=networks))


def with_references(spec: TaskSpec, change: Callable[[Any], Any]) -> TaskSpec:
    """Return ``spec`` with ``change(reference)`` for each secret and config, including the config
    that a Windows credential spec refers to. If nothing changes, ``spec`` itself is returned."""
    container = spec.container
    if container is None:
        return spec
    secrets = tuple([change(reference) for reference in container.secrets])
    configs = tuple([change(reference) for reference in container.configs])
    if secrets == container.secrets and configs == container.configs:
        return spec
    privileges = container.privileges
    account = privileges.credential_spec if privileges is not None else None
    if privileges is not None and account is not None and account.config:
        for old, new in zip(container.configs, configs, strict=True):
            if old.runtime and account.config in (old.config_id, old.config_name):
                moved = attrs.evolve(account, config=new.config_id or new.config_name)
                privileges = attrs.evolve(privileges, credential_spec=moved)
    changes: dict[str, Any] = {"secrets": secrets, "configs": configs, "privileges": privileges}
    return attrs.evolve(spec, container=attrs.evolve(container, **changes))


def with_names(spec: TaskSpec, name_of: NameOf) -> TaskSpec:
    """Return ``spec`` with the names of secrets and configs from ``name_of``. Their target files
    stay the same."""

    def change(reference: Reference) -> Reference:
        kind, id, name, _ = reference_parts(reference)
        named_reference: Reference = with_id_and_name(reference, id, name_of(kind, id) or name)
        return named_reference

    return with_references(spec, change)


def names_in(spec: TaskSpec) -> dict[tuple[str, str], str]:
    """Return the names in the references of ``spec``, by kind and id."""
    return {(kind, id): name for kind, id, name, _ in map(reference_parts, references(spec))}


# -- rules, with SwarmKit's messages in its order (controlapi/service.go)


def is_file_target(target: str) -> bool:
    """Return whether ``target`` names a file: not a directory, and valid for the system."""
    return target.rpartition("/")[2] not in ("", ".", "..") and "\0" not in target


def check_files(kind: str, references: Iterable[Reference]) -> None:
    """Check that each reference is complete and that no two have the same file. A secret and a
    config may have the same target, since their root directories differ."""
    name_by_file: dict[str, str] = {}
    for reference in references:
        _, id, name, file = reference_parts(reference)
        if not id or not name:
            raise InvalidArgument(f"malformed {kind} reference")
        if not file:
            if reference.target:
                raise InvalidArgument(f"malformed {kind} reference: a runtime target is not a file")
            continue
        if not is_file_target(file):
            raise InvalidArgument(
                f"malformed file {kind} reference, invalid target file name provided",
                details={"target": file},
            )
        if (other := name_by_file.get(file)) is not None:
            raise InvalidArgument(
                f"{kind} references '{other}' and '{name}' have a conflicting target: '{file}'",
                details={"target": file},
            )
        name_by_file[file] = name


def check_account(container: ContainerSpec) -> None:
    """Check that a credential spec from a config has a reference to it with a runtime target."""
    account = container.privileges.credential_spec if container.privileges else None
    if account is None or not account.config:
        return
    if not any(ref.runtime and ref.config_id == account.config for ref in container.configs):
        raise InvalidArgument(
            f"CredentialSpec references config '{account.config}', but that config isn't in "
            "config references with RuntimeTarget"
        )


STEM_MAX = 52
"""A name of this length leaves space for ``_v`` and ten digits."""


def version_stem(base: str) -> str:
    """Shorten the name of a secret or config so that a version's suffix fits behind it.

    A name and its shortened form have the same stem. Stored names depend on this function.
    """
    if len(base) <= STEM_MAX:
        return base
    checksum = f"-{crc32(base.lower().encode(errors='replace')):08x}"
    return base[: STEM_MAX - len(checksum)] + checksum
