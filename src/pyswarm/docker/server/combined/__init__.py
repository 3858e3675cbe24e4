"""Internal: the routes that cover both a container engine's objects and the swarm's.

``containers`` and ``networks`` answer them, ``standalone`` attaches the engine's containers to
overlay networks, and ``records`` stores which networks these containers use.
"""
