"""Internal: everything that speaks the Docker Engine API or the registry protocol.

``api`` converts between the Engine API and the swarm's objects, without I/O. ``server`` serves that
API, ``client`` calls an engine, ``swarm`` presents a swarm that Docker runs as a ``Cluster``, and
``registry`` resolves image tags.
"""
