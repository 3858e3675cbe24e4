"""Internal: a running node, with its start-up, recovery and transport.

``node`` connects the pure :class:`~pyswarm.node.NodeMachine` to a disk, a network and an executor,
and ``driver`` runs it. ``bootstrap`` and ``recovery`` prepare a node, and ``tls`` connects it to
other nodes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm._util.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm.ioutil import SystemClock as SystemClock
    from pyswarm.ioutil.observe import Counters as Counters, Observer as Observer
    from pyswarm.runtime.driver import Driver as Driver
    from pyswarm.runtime.network import MemoryNetwork as MemoryNetwork, Network as Network
    from pyswarm.runtime.node import RunningNode as RunningNode, run_node as run_node
    from pyswarm.runtime.node_disk import (
        Disk as Disk,
        RecoveredState as RecoveredState,
        open_disk as open_disk,
    )
    from pyswarm.runtime.tls import TlsNetwork as TlsNetwork
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.ioutil": "SystemClock",
            "pyswarm.ioutil.observe": "Counters Observer",
            "pyswarm.runtime.driver": "Driver",
            "pyswarm.runtime.network": "MemoryNetwork Network",
            "pyswarm.runtime.node": "RunningNode run_node",
            "pyswarm.runtime.node_disk": "Disk RecoveredState open_disk",
            "pyswarm.runtime.tls": "TlsNetwork",
        },
    )
