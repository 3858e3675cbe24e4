"""Internal: the rules of what applications share: objects, locks, partitions and credentials."""
