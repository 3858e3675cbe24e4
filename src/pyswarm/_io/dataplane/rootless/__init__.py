"""Internal: networks between tasks without privileges (Linux).

``node_networks`` gives tasks their network namespaces, as :mod:`pyswarm._io.dataplane.overlay` does
for root. They are in a user namespace (``userns``), which a separate process keeps open
(``keeper``). Traffic from other nodes and to virtual IPs passes through the mesh.
"""

from pyswarm._io.dataplane.rootless.node_networks import (
    NodeNetworks as NodeNetworks,
    host_network_reason as host_network_reason,
)
