"""Internal: one turn in the queue, in which tasks get nodes, victims or reservations."""
