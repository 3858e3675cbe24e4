"""Internal: the routing mesh: forwards connections to this node's published ports to tasks on any
node.

``mesh`` runs in the node's own event loop: it turns the leader's messages into rules, finds tasks
and reports errors. ``loop`` is a thread that only forwards data. In it run ``gate`` (a published
TCP port), ``datagrams`` (a UDP port), ``relay`` (a client joined to its task, with ``pipe`` for
bulk data) and ``tunnel`` (a connection to another node).
"""

from pyswarm.dataplane.mesh.mesh import CarriesTraffic as CarriesTraffic, Mesh as Mesh
