"""Internal: the daemon, a process that can create, join and leave a swarm, as dockerd does.

Read in this order: ``saved_addresses`` (what it stores beside its node), ``node_runner`` (one node,
from its preparation to its end), ``host`` (init, join, leave, unlock), ``rpc_methods`` and
``control`` (its control socket), and ``process`` (options, listeners and signals).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm._util.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm.daemon.host import Host as Host, HostConfig as HostConfig, open_host as open_host
    from pyswarm.daemon.rpc_methods import HostMethods as HostMethods
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.daemon.host": "Host HostConfig open_host",
            "pyswarm.daemon.rpc_methods": "HostMethods",
        },
    )
