"""Resolves the names of a task's user, groups and ulimits to numbers."""

from __future__ import annotations

import grp
import os
import pwd
import resource
from collections.abc import Iterable, Sequence

import attrs

from pyswarm.errors import TaskRejected
from pyswarm.model.specs import Ulimit


@attrs.frozen
class User:
    """Numeric ids of a user. ``uid`` -1 means the node's own user."""

    uid: int = -1
    gid: int = -1
    groups: tuple[int, ...] = ()
    home: str = ""

    def may(self, access: int, info: os.stat_result) -> bool:
        """Return whether a file's mode allows this user ``access``, such as ``os.X_OK``."""
        if self.uid <= 0:
            return True
        is_in_group = info.st_gid in (self.gid, *self.groups)
        shift = 6 if info.st_uid == self.uid else 3 if is_in_group else 0
        return info.st_mode >> shift & access == access


def find_user(text: str, groups: Sequence[str] = ()) -> User:
    """Return the user of ``name``, ``uid``, ``name:group`` … with its own and the given groups.

    Reads the host's user database, so it may block. Raises :class:`TaskRejected` with Docker's
    message for an unknown name, and if the node may not change to that user.
    """
    if not text and not groups:
        return User(home=os.path.expanduser("~"))
    name, _, group = text.partition(":")
    entry = _passwd(name or str(os.geteuid()))
    uid = entry.pw_uid if entry else int(name)
    gid = find_gid(group) if group else entry.pw_gid if entry else uid
    extra = [find_gid(g) for g in groups]
    if entry and not group:
        extra += os.getgrouplist(entry.pw_name, gid)
    if os.geteuid() != 0:
        if (uid, gid) != (os.geteuid(), os.getegid()) or groups:
            action = f"become user {text}" if text else f"be in groups {', '.join(groups)}"
            raise TaskRejected(f"unable to {action}: this node does not run as root")
        return User(home=entry.pw_dir if entry else "/")
    return User(uid, gid, tuple(dict.fromkeys(extra)), entry.pw_dir if entry else "/")


def find_uid(name: str) -> int:
    """Return a user's number. Raises :class:`TaskRejected` for an unknown name."""
    entry = _passwd(name)
    return entry.pw_uid if entry else int(name)


def _passwd(name: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    except KeyError:
        if name.isdecimal():
            return None
        raise TaskRejected(
            f"unable to find user {name}: no matching entries in passwd file"
        ) from None


def find_gid(name: str) -> int:
    """Return a group's number. Raises :class:`TaskRejected` for an unknown name."""
    if name.isdecimal():
        return int(name)
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        raise TaskRejected(
            f"unable to find group {name}: no matching entries in group file"
        ) from None


def rlimits(ulimits: Iterable[Ulimit]) -> tuple[tuple[int, int, int], ...]:
    """Return each limit as (number, soft, hard) for the operating system; -1 is unlimited."""
    limits = []
    for limit in ulimits:
        number = getattr(resource, f"RLIMIT_{limit.name.upper()}", None)
        if not isinstance(number, int):
            raise TaskRejected(f"invalid ulimit type: {limit.name}")
        if limit.hard >= 0 and not 0 <= limit.soft <= limit.hard:
            comparison = f"{limit.soft} > {limit.hard}"
            raise TaskRejected(
                f"ulimit {limit.name}: soft limit must not be above hard: {comparison}"
            )
        limits.append((number, limit.soft, limit.hard))
    return tuple(limits)
