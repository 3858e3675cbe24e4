"""Every state of an update against every pair of actions, for a service and for an ordered stack.

The scenarios use only the public API, and judge by what the tasks run. ``release_1_2.txt`` has the
recorded outcomes of release 1.2, and ``changed.txt`` explains each one that differs now.
"""
