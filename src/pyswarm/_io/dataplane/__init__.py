"""Internal: the I/O that carries the network traffic of tasks.

``mesh`` forwards published ports, ``overlay`` builds overlay networks in the kernel, ``rootless``
does so without privileges, and ``dns`` and ``task_names`` resolve names. The rules that they apply
are computed by :mod:`pyswarm._core.network`.
"""
