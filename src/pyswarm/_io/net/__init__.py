"""Internal: addresses, name resolution, sockets, TLS and HTTP."""
