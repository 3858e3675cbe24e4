"""Checks that an executor treats each field of a container spec as the executor declares.

An executor may declare ``honours``, its table of support levels for the fields (see
:mod:`pyswarm.executors.field_support`). It must then accept a task that sets supported or ignored
fields, and reject a task that sets an unsupported field, with an error that names the field.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import cast

import attrs

from pyswarm._core.agent import TaskContext, TaskFailed, TaskRejected
from pyswarm._core.agent.abilities import DeclaresFields
from pyswarm.model.specs import (
    BindOptions,
    ConfigReference,
    CredentialSpec,
    DNSConfig,
    Healthcheck,
    Mount,
    Privileges,
    SecretReference,
    SELinuxContext,
    TmpfsOptions,
    Ulimit,
    VolumeOptions,
)
from pyswarm.model.states import MountType
from pyswarm.testing.executors import Bench

__all__ = ["SAMPLES", "LOOKED_AT_ELSEWHERE", "treats_fields_as_declared"]

HERE = "/usr"  # the source of the sample bind mounts: a directory that exists on every host


def _bind(*, read_only: bool = False, **options: object) -> dict[str, object]:
    mount_options = BindOptions(**options)  # type: ignore[arg-type]
    mount = Mount("/mnt", HERE, type=MountType.BIND, bind=mount_options, read_only=read_only)
    return {"mounts": (mount,)}


def _volume(name: str = "vol", **options: object) -> dict[str, object]:
    mount_options = VolumeOptions(**options)  # type: ignore[arg-type]
    return {"mounts": (Mount("/mnt", name, volume=mount_options),)}


def _tmpfs(**options: object) -> dict[str, object]:
    mount_options = TmpfsOptions(**options)  # type: ignore[arg-type]
    return {"mounts": (Mount("/mnt", type=MountType.TMPFS, tmpfs=mount_options),)}


def _privileges(**fields: object) -> dict[str, object]:
    return {"privileges": Privileges(**fields)}  # type: ignore[arg-type]


SAMPLES: Mapping[str, dict[str, object]] = {
    "image": {"image": "app:1"},
    "command": {"command": ("true",)},
    "args": {"args": ("x",)},
    "env": {"env": ("A=1",)},
    "dir": {"dir": "/"},
    "user": {"user": "root"},
    "groups": {"groups": ("root",)},
    "hostname": {"hostname": "h"},
    "labels": {"labels": {"a": "b"}},
    "secrets": {"secrets": (SecretReference("i", "n"),)},
    "configs": {"configs": (ConfigReference("i", "n"),)},
    "stop_signal": {"stop_signal": "SIGINT"},
    "stop_grace_period": {"stop_grace_period": 1.0},
    "healthcheck": {"healthcheck": Healthcheck(("CMD", "check"))},
    "tty": {"tty": True},
    "open_stdin": {"open_stdin": True},
    "read_only": {"read_only": True},
    "init": {"init": True},
    "hosts": {"hosts": ("1.2.3.4 x",)},
    "dns": {"dns": DNSConfig(("9.9.9.9",))},
    "registry_auth": {"registry_auth": "e30="},
    "isolation": {"isolation": "default"},
    "pids_limit": {"pids_limit": 50},
    "sysctls": {"sysctls": {"kernel.msgmax": "1"}},
    "capability_add": {"capability_add": ("CHOWN",)},
    "capability_drop": {"capability_drop": ("FOWNER",)},
    "ulimits": {"ulimits": (Ulimit("nofile", 99, 99),)},
    "oom_score_adj": {"oom_score_adj": 10},
    "mounts.target": _volume(),
    "mounts.source": _volume(),
    "mounts.type": _tmpfs(),
    "mounts.read_only": {"mounts": (Mount("/mnt", "vol", read_only=True),)},
    "mounts.consistency": {"mounts": (Mount("/mnt", "vol", consistency="cached"),)},
    "mounts.bind.propagation": _bind(propagation="shared"),
    "mounts.bind.non_recursive": _bind(non_recursive=True),
    "mounts.bind.create_mountpoint": _bind(create_mountpoint=True),
    "mounts.bind.read_only_non_recursive": _bind(read_only=True, read_only_non_recursive=True),
    "mounts.bind.read_only_force_recursive": _bind(
        read_only=True, read_only_force_recursive=True, propagation="rprivate"
    ),
    "mounts.volume.no_copy": _volume(no_copy=True),
    "mounts.volume.labels": _volume(labels={"a": "b"}),
    "mounts.volume.driver": _volume(driver="local"),
    "mounts.volume.driver_options": _volume(
        "mounted", driver_options={"type": "tmpfs", "device": "tmpfs"}
    ),
    "mounts.volume.subpath": _volume(subpath="."),
    "mounts.tmpfs.size_bytes": _tmpfs(size_bytes=4096),
    "mounts.tmpfs.mode": _tmpfs(mode=0o700),
    "mounts.tmpfs.options": _tmpfs(options="exec"),
    "privileges.credential_spec": _privileges(credential_spec=CredentialSpec(file="x")),
    "privileges.selinux_context": _privileges(selinux_context=SELinuxContext(user="x")),
    "privileges.seccomp_mode": _privileges(seccomp_mode="custom"),
    "privileges.seccomp_profile": _privileges(seccomp_profile=b"{}"),
    "privileges.apparmor_mode": _privileges(apparmor_mode="disabled"),
    "privileges.no_new_privileges": _privileges(no_new_privileges=True),
}
"""For each field, sample arguments of ``ContainerSpec`` that set it. Resource limits are not part
of a container spec."""

LOOKED_AT_ELSEWHERE = (
    *("image", "command", "args", "healthcheck", "user", "groups"),
    "mounts.bind.propagation",
)
"""The fields that :func:`treats_fields_as_declared` skips, because the other samples build on them,
or because their treatment depends on the executor's host."""


async def treats_fields_as_declared(bench: Bench) -> None:
    """Check an executor that declares ``honours``.

    A single task sets all fields that should be accepted. If that task fails, each field is tried
    in a separate task, to find the field at fault. Each field that should be rejected always gets a
    separate task."""
    declared = bench.executor.honours if isinstance(bench.executor, DeclaresFields) else None
    if declared is None:
        return
    names = [name for name in SAMPLES if name not in LOOKED_AT_ELSEWHERE]
    accepted = [name for name in names if str(declared[name]) != "refused"]
    try:
        await _check_task(
            bench, "everything", _task(bench, _combined_arguments(accepted)), "honoured"
        )
    except AssertionError, TaskFailed:
        accepted = []
    for name in names:
        if name not in accepted:
            await _check_task(bench, name, _task(bench, SAMPLES[name]), str(declared[name]))


def _combined_arguments(names: Iterable[str]) -> dict[str, object]:
    """Return the arguments that set all these fields at once."""
    fields: dict[str, object] = {}
    mounts: list[Mount] = []
    privileges: dict[str, object] = {}
    for name in names:
        for key, value in SAMPLES[name].items():
            if isinstance(value, Privileges):
                field = name.removeprefix("privileges.")
                privileges[field] = getattr(value, field)
            elif key == "mounts":
                [mount] = cast("tuple[Mount]", value)
                mounts.append(attrs.evolve(mount, target=f"{mount.target}{len(mounts)}"))
            else:
                fields[key] = value
    return fields | {"mounts": tuple(mounts), **_privileges(**privileges)}


def _task(bench: Bench, fields: Mapping[str, object]) -> TaskContext:
    container = attrs.evolve(bench.behaviours.exits(0), **fields)  # type: ignore[arg-type]
    task = bench.task(container)
    return attrs.evolve(task, container=attrs.evolve(container, env=task.container.env))


async def _check_task(bench: Bench, name: str, task: TaskContext, support: str) -> None:
    try:
        await bench.executor.prepare(task)
    except TaskRejected as error:
        assert support == "refused", f"{name} should be {support}: {error}"
        assert str(error).startswith(name.partition(".")[0]), (
            f"the error does not mention {name}: {error}"
        )
        return
    assert support != "refused", f"{name} should be refused"
    await bench.executor.start(task.id)
    exited = await bench.executor.wait(task.id)
    assert exited.code == 0, f"a task that asks for {name} ended with {exited}"
    await bench.executor.remove(task.id)
