"""Internal: a running node, with its start-up, recovery and transport.

``node`` connects the pure :class:`~pyswarm._core.node.NodeMachine` to a disk, a network and an
executor, and ``driver`` runs it. ``bootstrap`` and ``recovery`` prepare a node, and ``tls``
connects it to other nodes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm._base.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm._io.ioutil import SystemClock as SystemClock
    from pyswarm._io.ioutil.observe import Counters as Counters, Observer as Observer
    from pyswarm._runtime.driver import Driver as Driver
    from pyswarm._runtime.network import MemoryNetwork as MemoryNetwork, Network as Network
    from pyswarm._runtime.node import RunningNode as RunningNode, run_node as run_node
    from pyswarm._runtime.node_disk import (
        Disk as Disk,
        RecoveredState as RecoveredState,
        open_disk as open_disk,
    )
    from pyswarm._runtime.tls import TlsNetwork as TlsNetwork
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm._io.ioutil": "SystemClock",
            "pyswarm._io.ioutil.observe": "Counters Observer",
            "pyswarm._runtime.driver": "Driver",
            "pyswarm._runtime.network": "MemoryNetwork Network",
            "pyswarm._runtime.node": "RunningNode run_node",
            "pyswarm._runtime.node_disk": "Disk RecoveredState open_disk",
            "pyswarm._runtime.tls": "TlsNetwork",
        },
    )
