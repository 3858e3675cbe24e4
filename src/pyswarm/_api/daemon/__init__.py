"""Internal: the daemon, a process that can create, join and leave a swarm, as dockerd does.

Read in this order: ``saved_addresses`` (what it stores beside its node), ``node_runner`` (one node,
from its preparation to its end), ``host`` (init, join, leave, unlock), ``rpc_methods`` and
``control`` (its control socket), and ``process`` (options, listeners and signals).
"""

from typing import TYPE_CHECKING

from pyswarm._base.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm._api.daemon.host import (
        Host as Host,
        HostConfig as HostConfig,
        open_host as open_host,
    )
    from pyswarm._api.daemon.rpc_methods import HostMethods as HostMethods
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm._api.daemon.host": "Host HostConfig open_host",
            "pyswarm._api.daemon.rpc_methods": "HostMethods",
        },
    )
