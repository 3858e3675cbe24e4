"""The state directories and sockets of this process, which tasks must not see.

The registry belongs to the process and not to a node, because a task of one node must not read the
keys of another node in the same program, and because a daemon's sockets outlive its nodes.

A state directory may also hold the user's files, which tasks do see. Its entries are told apart by
name alone (:func:`is_node_entry`). **A new file of the node is named ``state.SOMETHING``.** Every
release hides such names, so nothing has to be listed, and no name is taken from the user.
``tests/tidy/test_state_directory.py`` fails for a path that the source builds with another name.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager

import trio

WAIT_S = 0.01

_NODE_ENTRY = re.compile(
    r"""(keys|state|raft|certificates|lock|host|page-address|control|backup|tasks|volumes)(\..*)?
    | (containers\.json|control-address|shared\.(lock|options)|process\.(sock|log))(\.tmp)?
    | set-aside-\d+ | setting-aside | pyswarm-tasks-.*
    | .+\.\w{8}\.part  # a backup that is being written
    """,
    re.VERBOSE | re.DOTALL,
)

_paths: list[str] = []
_open_blocks: list[object] = []


@contextmanager
def hide_from_tasks(path: str | os.PathLike[str]) -> Iterator[None]:
    """Hide a state directory or a socket from the tasks that start during the block."""
    real = os.path.realpath(path)
    _paths.append(real)
    try:
        yield
    finally:
        _paths.remove(real)


@contextmanager
def opening_sockets() -> Iterator[None]:
    """Delay the start of tasks while sockets are opened: only what exists can be hidden."""
    _open_blocks.append(token := object())
    try:
        yield
    finally:
        _open_blocks.remove(token)


async def wait_complete() -> None:
    """Wait until no :func:`opening_sockets` block is open, in any thread."""
    while _open_blocks:  # noqa: ASYNC110
        await trio.sleep(WAIT_S)


def is_node_entry(name: str) -> bool:
    """Return whether this name in a state directory is reserved for the node."""
    return _NODE_ENTRY.fullmatch(name) is not None


def registered() -> list[str]:
    """Return the private paths, without symbolic links."""
    return list(_paths)


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_open_blocks.clear)
