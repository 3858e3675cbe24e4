"""Reads a service's ``security_opt`` into the privileges of its container."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any

import attrs

from pyswarm.compose.entry import Entry, Severity
from pyswarm.compose.values import text
from pyswarm.model.container import CredentialSpec, Privileges, SELinuxContext

_option = re.compile(r"([^:=]*)(?:[:=](.*))?", re.DOTALL)
_LABEL_PARTS = ("user", "role", "type", "level")


@attrs.frozen
class SecurityOption:
    """One entry of ``security_opt``, such as ``seccomp=unconfined``."""

    name: str
    value: str
    entry: Entry = attrs.field(eq=False)

    @property
    def is_file(self) -> bool:
        """Whether the value is the path of a seccomp profile."""
        return self.name == "seccomp" and self.value not in ("unconfined", "builtin")

    def __str__(self) -> str:
        return f"{self.name}={self.value}" if self.value else self.name


def security_options(entry: Entry) -> tuple[SecurityOption, ...]:
    """Read the list. Both ``name=value`` and ``name:value`` are accepted, as in Compose."""
    return tuple(SecurityOption(*_split(text(item)), item) for item in entry.entries())


def _split(option: str) -> tuple[str, str]:
    match = _option.fullmatch(option)
    assert match is not None
    return match[1].strip(), (match[2] or "").strip()


def privileges(
    credentials: CredentialSpec | None,
    options: Iterable[SecurityOption],
    read: Callable[[str, Entry], bytes],
) -> Privileges:
    """Return the container's privileges. ``read`` returns the content of a seccomp profile."""
    fields: dict[str, Any] = {}
    label: dict[str, Any] = {}
    for option in options:
        part, part_value = _split(option.value)
        match option.name, option.value.lower():
            case "no-new-privileges", ("" | "true" | "false") as value:
                fields["no_new_privileges"] = value != "false"
            case "seccomp", value if not option.is_file:
                fields["seccomp_mode"] = "default" if value == "builtin" else value
            case "seccomp", value if value:
                profile = read(option.value, option.entry)
                fields |= {"seccomp_mode": "custom", "seccomp_profile": profile}
            case "apparmor", ("unconfined" | "docker-default") as value:
                fields["apparmor_mode"] = "disabled" if value == "unconfined" else "default"
            case "label", "disable":
                label["disable"] = True
            case "label", _ if part in _LABEL_PARTS:
                label[part] = part_value
            case _:
                problem = f"swarm mode does not support {str(option)!r}, so it is ignored"
                option.entry.warn(problem, "configure it on the nodes", Severity.SERIOUS)
    return Privileges(credentials, SELinuxContext(**label) if label else None, **fields)


def options_of(privileges: Privileges | None) -> tuple[str, ...]:
    """Return the ``security_opt`` for these privileges, except a custom seccomp profile."""
    if privileges is None:
        return ()
    label = privileges.selinux_context or SELinuxContext()
    applies = {
        "no-new-privileges": privileges.no_new_privileges,
        "seccomp=unconfined": privileges.seccomp_mode == "unconfined",
        "seccomp=builtin": privileges.seccomp_mode == "default",
        "apparmor=unconfined": privileges.apparmor_mode == "disabled",
        "apparmor=docker-default": privileges.apparmor_mode == "default",
        "label=disable": label.disable,
        **{f"label={part}:{getattr(label, part)}": getattr(label, part) for part in _LABEL_PARTS},
    }
    return tuple(option for option, is_set in applies.items() if is_set)
