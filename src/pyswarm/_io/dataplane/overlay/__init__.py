"""Internal: overlay networks between tasks in the kernel (Linux, root, extra ``overlay``).

``task_networks`` runs in the node's own event loop: it turns the leader's messages into rules, and
gives tasks their namespaces. The rest runs in a thread of its own: ``kernel`` combines ``fabric``
(bridges and VXLAN links) and ``gateway`` (the route to the host and beyond); ``filters`` writes
nftables rules, ``flows`` removes tracked connections, ``namespaces`` makes and enters network
namespaces.
"""

from pyswarm._io.dataplane.overlay.task_networks import (
    TaskNetworks as TaskNetworks,
    has_overlay_networking as has_overlay_networking,
    missing as missing,
    no_kernel_overlay_reason as no_kernel_overlay_reason,
)
