"""Internal: operating the swarm itself: its nodes, keys, credentials, health and recovery."""
