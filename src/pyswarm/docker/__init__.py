"""Internal: everything that speaks the Docker Engine API or the registry protocol.

``api`` converts between the Engine API and the swarm's objects, without I/O. ``server`` serves that
API, ``client`` calls an engine, and ``registry`` resolves image tags.
"""
