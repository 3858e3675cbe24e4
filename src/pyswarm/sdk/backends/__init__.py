"""Internal: the ways in which a ``Cluster`` reaches a swarm."""
