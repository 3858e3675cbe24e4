"""Internal: the ways in which a ``Cluster`` reaches a swarm.

The collections and handles know only ``protocols``, and ``support``, the table of what each backend
lacks. The backends are ``local`` (a node in this process), ``remote`` (a node in another process)
and ``docker`` (a swarm that Docker runs). ``opening`` chooses among them.
"""
