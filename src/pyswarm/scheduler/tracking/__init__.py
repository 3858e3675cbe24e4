"""Internal: the nodes, tasks and reservations as they were reported, and the work that is due."""
