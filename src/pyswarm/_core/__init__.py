"""Internal: the decisions of a swarm, from the store up to a whole node and its simulator.

This code is synchronous, and is given time and randomness. It does no I/O.
"""
