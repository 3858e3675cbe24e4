"""Internal: what nodes have, what tasks need, and whether the two match."""
