"""Internal: a running node, with its start-up, recovery and transport.

``node`` connects the pure :class:`~pyswarm.node.NodeMachine` to a disk, a network and an executor,
and ``driver`` runs it. ``bootstrap`` and ``recovery`` prepare a node, and ``tls`` connects it to
others.
"""

from typing import TYPE_CHECKING

from pyswarm.ioutil import SystemClock as SystemClock
from pyswarm.ioutil.observe import Counters as Counters, Observer as Observer
from pyswarm.moved import released_names
from pyswarm.runtime.driver import Driver as Driver
from pyswarm.runtime.network import MemoryNetwork as MemoryNetwork, Network as Network
from pyswarm.runtime.node import RunningNode as RunningNode, run_node as run_node
from pyswarm.runtime.node_disk import (
    Disk as Disk,
    RecoveredState as RecoveredState,
    open_disk as open_disk,
)
from pyswarm.runtime.tls import TlsNetwork as TlsNetwork

if not TYPE_CHECKING:
    __getattr__ = released_names(__name__)
