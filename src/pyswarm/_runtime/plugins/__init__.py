"""Internal: calling users' drivers and transports, so that their faults do not stop the node."""
