"""Internal: the order of the nodes that can take a task."""
