"""Internal: which managers belong to the Raft group, vote and lead, and when the swarm moves to a
new storage format."""
