"""Internal: event loops, sockets, the kernel's networks, and clients of engines and registries."""
