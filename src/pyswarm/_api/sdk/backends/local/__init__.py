"""Internal: the backend for a node that runs in this process.

This is the only part of the SDK that touches the running node. ``startup`` starts it, with the help
of ``forming`` and ``admission`` for ``Cluster.form``, and ``member`` is the backend itself.
"""
