"""Conversion of ``ContainerSpec``, the program that a task runs.

It raises the errors of Docker's conversion, with its messages (moby
``daemon/cluster/convert/container.go``), and corrects the same things silently: a mount without a
type is a bind mount, empty bind options are dropped, and an unknown isolation is the default.
"""

import base64
from collections.abc import Collection
from typing import Any

from pyswarm._core.docker_api.convert.mounts import mount_of, show_mount
from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    StructMapping,
    duration_or_none,
    nonnull,
    omitempty,
    seconds_or_none,
)
from pyswarm._core.docker_api.errors import managers_refusal
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    ConfigReference,
    ContainerSpec,
    CredentialSpec,
    DNSConfig,
    Healthcheck,
    Privileges,
    SecretReference,
    SELinuxContext,
    Ulimit,
)

ISOLATIONS = ("process", "hyperv")  # any other word means Docker's `default`


PLAIN_FIELDS = {
    "Image": "image",
    "Command": "command",
    "Args": "args",
    "Env": "env",
    "Dir": "dir",
    "User": "user",
    "Groups": "groups",
    "Hostname": "hostname",
    "Labels": "labels",
    "StopSignal": "stop_signal",
    "TTY": "tty",
    "OpenStdin": "open_stdin",
    "ReadOnly": "read_only",
    "Init": "init",
    "Hosts": "hosts",
    "Sysctls": "sysctls",
    "CapabilityAdd": "capability_add",
    "CapabilityDrop": "capability_drop",
    "OomScoreAdj": "oom_score_adj",
}
"""Fields that need no conversion."""

HEALTH = StructMapping(
    Healthcheck,
    durations=("interval", "timeout", "start_period", "start_interval"),
    Test="test",
    Interval="interval",
    Timeout="timeout",
    StartPeriod="start_period",
    StartInterval="start_interval",
    Retries="retries",
)
DNS = StructMapping(DNSConfig, Nameservers="nameservers", Search="search", Options="options")
SELINUX = StructMapping(
    SELinuxContext, Disable="disable", User="user", Role="role", Type="type", Level="level"
)
CREDENTIALS = StructMapping(CredentialSpec, Config="config", File="file", Registry="registry")
ULIMIT = StructMapping(Ulimit, Name="name", Hard="hard", Soft="soft")


def container_of(data: GoStruct, pids: int) -> ContainerSpec:
    """Convert a decoded body to a container spec; ``pids`` comes from the resource limits."""
    isolation = data.text("Isolation").lower()
    return ContainerSpec(
        **{"image": "", **data.plain(PLAIN_FIELDS)},
        privileges=data.optional("Privileges", _privileges_of),  # first, to report its errors first
        configs=data.converted("Configs", _config_of),
        mounts=data.converted("Mounts", mount_of),
        secrets=data.converted("Secrets", _secret_of),
        stop_grace_period=seconds_or_none(data.given("StopGracePeriod")),
        healthcheck=data.optional("Healthcheck", HEALTH.from_struct),
        dns=data.optional("DNSConfig", DNS.from_struct),
        isolation=isolation if isolation in ISOLATIONS else "",
        pids_limit=pids,
        ulimits=data.converted("Ulimits", ULIMIT.from_struct),
    )


def show_container(spec: ContainerSpec, empty_parts: Collection[str] = ()) -> dict[str, Any]:
    """Convert a container spec to JSON, without registry credentials. ``empty_parts`` names parts
    that the request had without content."""
    return {
        **omitempty(
            Image=spec.image,
            Labels=dict(spec.labels),
            Command=spec.command,
            Args=spec.args,
            Hostname=spec.hostname,
            Env=spec.env,
            Dir=spec.dir,
            User=spec.user,
            Groups=spec.groups,
        ),
        **nonnull(Privileges=spec.privileges and _show_privileges(spec.privileges), Init=spec.init),
        **omitempty(
            StopSignal=spec.stop_signal,
            TTY=spec.tty,
            OpenStdin=spec.open_stdin,
            ReadOnly=spec.read_only,
            Mounts=[show_mount(mount, empty_parts) for mount in spec.mounts],
        ),
        **nonnull(
            StopGracePeriod=duration_or_none(spec.stop_grace_period),
            Healthcheck=HEALTH.show(spec.healthcheck),
        ),
        **omitempty(Hosts=spec.hosts),
        **nonnull(DNSConfig=DNS.show(spec.dns)),
        **omitempty(
            Secrets=[_show_secret(ref) for ref in spec.secrets],
            Configs=[_show_config(ref) for ref in spec.configs],
            Isolation=spec.isolation or "default",
            Sysctls=dict(spec.sysctls),
            CapabilityAdd=spec.capability_add,
            CapabilityDrop=spec.capability_drop,
            Ulimits=[ULIMIT.show_all_fields(ulimit) for ulimit in spec.ulimits],
            OomScoreAdj=spec.oom_score_adj,
        ),
    }


# -- references to secrets and configs


def _secret_of(data: GoStruct) -> SecretReference:
    id, name = data.text("SecretID"), data.text("SecretName")
    return SecretReference(id, name, **_file_of("secret", data.pointer("File"), id and name))


def _config_of(data: GoStruct) -> ConfigReference:
    id, name, file = data.text("ConfigID"), data.text("ConfigName"), data.pointer("File")
    if data.pointer("Runtime") is not None:
        if file is not None:
            raise InvalidArgument("invalid Config: cannot specify both File and Runtime")
        return ConfigReference(id, name, runtime=True)
    if file is None:
        raise InvalidArgument("invalid Config: either File or Runtime should be set")
    return ConfigReference(id, name, **_file_of("config", file, id and name))


def _file_of(kind: str, file: GoStruct | None, id_and_name: str) -> dict[str, Any]:
    """Convert a reference's file. The managers refuse a reference without id or name. One without a
    target file is refused here, because pyswarm's managers would use its name as the target."""
    if file is None:
        if id_and_name:
            raise managers_refusal(f"malformed {kind} reference, no target provided")
        return {}
    if id_and_name and not file.text("Name"):
        raise managers_refusal(
            f"malformed file {kind} reference, invalid target file name provided"
        )
    return {
        "target": file.text("Name"),
        "uid": file.text("UID"),
        "gid": file.text("GID"),
        "mode": file.number("Mode"),
    }


def _show_secret(ref: SecretReference) -> dict[str, Any]:
    return {
        "File": _show_file(ref, ref.target or ref.secret_name),
        "SecretID": ref.secret_id,
        "SecretName": ref.secret_name,
    }


def _show_config(ref: ConfigReference) -> dict[str, Any]:
    if ref.runtime:
        target: dict[str, Any] = {"Runtime": {}}
    else:
        target = {"File": _show_file(ref, ref.target or ref.config_name)}
    return {**target, "ConfigID": ref.config_id, "ConfigName": ref.config_name}


def _show_file(ref: SecretReference | ConfigReference, name: str) -> dict[str, Any]:
    return {"Name": name, "UID": ref.uid, "GID": ref.gid, "Mode": ref.mode}


# -- health, DNS, privileges


def _privileges_of(data: GoStruct) -> Privileges:
    return Privileges(
        credential_spec=data.optional("CredentialSpec", _credentials_of),
        selinux_context=data.optional("SELinuxContext", SELINUX.from_struct),
        seccomp_mode=data.struct("Seccomp").text("Mode"),
        seccomp_profile=data.struct("Seccomp").data("Profile"),
        apparmor_mode=data.struct("AppArmor").text("Mode"),
        no_new_privileges=data.flag("NoNewPrivileges"),
    )


def _credentials_of(data: GoStruct) -> CredentialSpec:
    present = [f'"{key.lower()}"' for key in ("Config", "File", "Registry") if data.text(key)]
    if len(present) == 1:
        return CREDENTIALS.from_struct(data)
    if not present:
        refusal = 'must either provide "file", "registry", or "config" for credential spec'
    elif len(present) == 2:
        refusal = f"cannot specify both {present[0]} and {present[1]} credential specs"
    else:
        refusal = 'cannot specify both "config", "file", and "registry" credential specs'
    raise InvalidArgument(f"invalid CredentialSpec: {refusal}")


def _show_privileges(privileges: Privileges) -> dict[str, Any]:
    credentials, selinux = privileges.credential_spec, privileges.selinux_context
    seccomp = omitempty(
        Mode=privileges.seccomp_mode, Profile=base64.b64encode(privileges.seccomp_profile).decode()
    )
    return {
        "CredentialSpec": None if credentials is None else CREDENTIALS.show_all_fields(credentials),
        "SELinuxContext": None if selinux is None else SELINUX.show_all_fields(selinux),
        **omitempty(
            Seccomp=seccomp,
            AppArmor=omitempty(Mode=privileges.apparmor_mode),
            NoNewPrivileges=privileges.no_new_privileges,
        ),
    }
