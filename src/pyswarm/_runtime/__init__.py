"""Internal: a running node, with its start-up, recovery and transport.

``node`` connects the pure :class:`~pyswarm._core.node.NodeMachine` to a disk, a network and an
executor, and ``driver`` runs it. ``bootstrap`` and ``recovery`` prepare a node, and ``tls``
connects it to other nodes. ``backups`` writes and restores backups, ``cloud`` reaches their
buckets, and ``plugins`` calls users' drivers.
"""
