"""Internal: the backend for a node in a process of its own (``own_process=True``).

It is a remote backend that also starts its server. ``description`` says how the constructor's
arguments reach the new process, ``launch`` starts that process, and ``supervisor`` keeps it
running. ``methods`` are the calls between the two. The process runs
:mod:`pyswarm._api.daemon.child`.
"""
