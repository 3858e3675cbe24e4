"""The same API without ``await``, for scripts, WSGI applications and notebooks.

``with Cluster.init() as cluster``, or ``cluster = Cluster.init().start()``, runs the node in a
thread of its own. Classes, methods, arguments and errors are the same as in
:class:`pyswarm.Cluster`. A call that is awaited there blocks here, ``async for`` is ``for``, and
``async with`` is ``with``. Several threads may use one object. Ctrl-C cancels the call that is
waiting.
"""

from __future__ import annotations

from pyswarm import cluster, daemon_client, sdk
from pyswarm.ioutil.loops import LoopThread
from pyswarm.sdk.operations import ApiObject
from pyswarm.sdk.sync import (
    Block as Block,
    Startable as Startable,
    Stream as Stream,
    SyncProxy,
    T as T,
    blocking_class,
    to_blocking,
)

Cluster = blocking_class(cluster.Cluster)
Daemon = blocking_class(daemon_client.Daemon)

# Aliases for the names that earlier releases used.
Part, Portal, Shadow, shadowed = Startable, LoopThread, SyncProxy, to_blocking


def __getattr__(name: str) -> type:
    """Return the blocking counterpart of a collection or handle."""
    if not name.startswith("__"):
        getattr(sdk, name, None)  # imports its module, if that is loaded on first use
        classes = ApiObject.__subclasses__()
        for cls in classes:
            if cls.__name__ == name:
                return blocking_class(cls)
            classes += cls.__subclasses__()
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
