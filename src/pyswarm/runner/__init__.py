"""Internal: the program that runs a Python function as a task, ``python -m pyswarm.runner``.

It starts once for each task, and most of a short call is spent on imports. So a call with plain
values loads neither ``typing``, ``inspect`` and ``re``, nor :mod:`pyswarm.model`.
"""
