"""Internal: forwarding rules and name resolution, derived only from the leader's updates to a node.

For published ports, ``view`` stores the updates, ``forwarding`` derives rules from them,
``balancer`` chooses among the tasks behind a port, and ``proxy_protocol`` writes the header that
gives a task its client's address. The sockets are in :mod:`pyswarm.dataplane.mesh`. For overlay
networks, ``topology`` stores the updates, ``names`` and ``answers`` resolve names, and ``overlay``
derives rules for the kernel.
"""

from typing import TYPE_CHECKING

from pyswarm.moved import released_names
from pyswarm.network.answers import (
    Answer as Answer,
    Asker as Asker,
    Record as Record,
    answer as answer,
)
from pyswarm.network.balancer import Balancer as Balancer
from pyswarm.network.forwarding import (
    Forward as Forward,
    Port as Port,
    Target as Target,
    data_plane as data_plane,
)
from pyswarm.network.loopback_rules import (
    LoopbackListener as LoopbackListener,
    listener_rules as listener_rules,
)
from pyswarm.network.names import Names as Names
from pyswarm.network.overlay import difference as difference, overlay_rules as overlay_rules
from pyswarm.network.topology import NetworksView as NetworksView, NetworkView as NetworkView
from pyswarm.network.view import TrafficView as TrafficView

if not TYPE_CHECKING:
    __getattr__ = released_names(__name__)
