"""Internal: the interfaces to a running swarm: the SDK behind ``Cluster``, the control protocol,
the daemon, the dashboard and the server of the Docker Engine API."""
