"""Internal: locks, and the work that runs under one: singletons, partitions, held objects and
commands."""
