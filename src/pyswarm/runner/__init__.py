"""Internal: the program that runs a Python function as a task, ``python -m pyswarm.runner``.

It starts once for each task, so its modules import as little as possible.
"""
