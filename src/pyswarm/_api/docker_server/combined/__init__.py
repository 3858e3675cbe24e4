"""Internal: the routes that cover both a container engine's objects and the swarm's objects.

``routes`` answers them, and ``containers`` rewrites the engine's answers about containers.
``standalone`` and ``wiring`` attach the engine's containers to overlay networks, and ``records``
stores which networks these containers use.
"""
