"""Internal: a process that may become a node of a swarm, as dockerd does.

Read in this order: ``saved_addresses`` (what it stores beside its node), ``node_runner`` (one node,
from its preparation to its end), ``host`` (init, join, leave, unlock); then the control socket:
``frames``, ``wire`` (values), ``rpc_methods`` (the daemon's own methods), ``control`` (the server)
and ``remote`` (the client).
"""

from pyswarm.daemon.host import Host as Host, HostConfig as HostConfig, open_host as open_host
from pyswarm.daemon.rpc_methods import HostMethods as HostMethods
