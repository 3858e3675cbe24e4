"""Internal: the simulator's network, disks, checkers and faults, for the real nodes of a
``LocalSwarm`` in virtual time."""
