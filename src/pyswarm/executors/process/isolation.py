"""Decides how a task is isolated from its node's keys and sockets and from other tasks' secrets.

A node that runs as root hides the paths of these files by mounting over them in the task's mount
namespace. Any other node does the same inside a user namespace, or else denies access with
Landlock. This module chooses the method and adds the paths to the task's plan; :mod:`.sandbox`
applies the plan in the task's process.
"""

from __future__ import annotations

import enum
import json
import logging
import os
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path

from pyswarm._io.host import private_paths
from pyswarm._io.host.capabilities import effective as effective_capabilities
from pyswarm._io.host.interpreter import KEYWORD_HINT, Interpreter
from pyswarm._io.host.programs import source
from pyswarm.errors import TaskFailed
from pyswarm.executors.process.sandbox import is_inside
from pyswarm.executors.process.sandbox_plan import EMPTY_PLAN

logger: logging.Logger = logging.getLogger("pyswarm.executor")

# The most entries that stay visible in one state directory; each needs a mount. No caller's load
# reaches this, since only the operator puts files there.
USER_FILES_MAX = 256

NO_MOUNTS: dict[str, object] = {**EMPTY_PLAN, "follows_host": True}
"""The plan for a task that needs no sandbox features. Later mounts on the host still propagate to
it."""


class Method(enum.StrEnum):
    """How paths are hidden from tasks."""

    MOUNTS = "mounts"
    USER_NAMESPACE = "userns"
    LANDLOCK = "landlock"
    NONE = ""


@cache
def find_method(python: Interpreter, uid: int, is_privileged: bool) -> Method:
    """Return the best method that works for this user, and warn once if it is incomplete. Blocks.

    ``is_privileged`` says whether the node may create namespaces.
    """
    method = Method.MOUNTS if is_privileged else Method.USER_NAMESPACE
    # In a user namespace, tasks would lose the node's capabilities and could not change users.
    allows_namespaces = is_privileged or (uid != 0 and not effective_capabilities())
    if sys.platform == "linux":
        from pyswarm.executors.process import landlock

        if allows_namespaces and _is_usable(python, method):
            return method
        if (version := landlock.abi()) >= landlock.ABI_RESOLVE_UNIX:
            return Method.LANDLOCK
        if version >= landlock.ABI_REFER:
            logger.warning(
                "tasks can connect to this node's control socket, because user namespaces are not "
                "available and version %d of Landlock cannot protect sockets",
                version,
            )
            return Method.LANDLOCK
    logger.warning(
        "tasks can read this node's keys and the secrets of other tasks, and can connect to its "
        "control socket, because neither user namespaces nor Landlock are available; run only "
        "programs that you trust, or use ContainerExecutor"
    )
    return Method.NONE


def _is_usable(python: Interpreter, method: Method) -> bool:
    """Try a method in a new process: a security module may allow a namespace but no mount in it."""
    program = f"{source('pyswarm.executors.process.sandbox')}\nprobe({method.value!r})"
    return run_helper(python, program)


def run_helper(python: Interpreter, program: str) -> bool:
    """Run a program that prints "yes" or "no". Raises ``TaskFailed`` if the interpreter fails."""
    done = subprocess.run(
        python.helper_command("-"),
        input=program.encode(),
        capture_output=True,
        cwd="/",
        env=python.environment(),
    )
    if done.stdout not in (b"yes\n", b"no\n"):  # an exit code is lost if SIGCHLD is ignored
        cause = done.stderr.decode(errors="replace").strip().rpartition("\n")[2] or "no output"
        raise TaskFailed(
            f"starting container failed: the interpreter {python.path} does not run ({cause}); "
            + KEYWORD_HINT
        )
    return done.stdout == b"yes\n"


def with_isolation(
    plan: str, method: Method, hidden: Iterable[Path], own_paths: Sequence[str], *, may_trace: bool
) -> str:
    """Return the plan with the paths to hide: ``hidden``, and the private paths of this process's
    nodes.

    ``own_paths`` are the paths that the task must still see. With ``may_trace`` the task may
    inspect other processes. Blocks on the disk.
    """
    mounted = [os.path.realpath(path) for path in own_paths]
    visible = list(mounted)
    hide = {os.path.realpath(path) for path in set(hidden)}
    for path in private_paths.registered():
        hide.add(path)
        visible += _user_files(path)
    hide = {path for path in hide if not any(is_inside(path, top) for top in mounted)}
    visible = [
        path for path in visible if path not in hide and any(is_inside(path, x) for x in hide)
    ]
    if method is Method.LANDLOCK:  # its rules cannot deny anything below an allowed directory
        visible = [
            path
            for path in visible
            if not any(is_inside(hidden_path, path) for hidden_path in hide)
        ]
    isolation = {"isolation": method, "hide": sorted(hide), "keep": visible, "may_trace": may_trace}
    return json.dumps({**(json.loads(plan) if plan else NO_MOUNTS), **isolation})


def is_above_private_path(directory: str) -> bool:
    """Return whether ``directory`` contains a node's private path, at any depth. Landlock then
    keeps a task from reading files that are created directly in ``directory``."""
    real = os.path.realpath(directory)
    return any(is_inside(path, real) for path in private_paths.registered())


def _user_files(state_dir: str) -> list[str]:
    with suppress(OSError), os.scandir(state_dir) as entries:
        return sorted(entry.path for entry in entries if _is_user_file(entry))[:USER_FILES_MAX]
    return []


def _is_user_file(entry: os.DirEntry[str]) -> bool:
    # A directory with a key ring is a node's state under the user's name, such as a backup.
    has_key_ring = all(os.path.isfile(os.path.join(entry, name)) for name in ("keys", "state"))
    return not (private_paths.is_node_entry(entry.name) or has_key_ring)
