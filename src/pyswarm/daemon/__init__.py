"""Internal: a process that may become a node of a swarm, as dockerd does.

Read in this order: ``memory`` (what it stores beside its node), ``life`` (one node, from its
preparation to its end), ``host`` (the verbs: init, join, leave, unlock); then the control socket:
``frames``, ``wire`` (values), ``verbs`` (the callable methods), ``control`` (the daemon's end),
``remote`` (the client's).
"""

from pyswarm.daemon.host import Host as Host, HostConfig as HostConfig, open_host as open_host
from pyswarm.daemon.rpc_methods import HostVerbs as HostVerbs
