"""Runs replicas of an application under faults, and checks what its callers were told.

:mod:`.application` has the workloads, which record a :mod:`.history`, and :mod:`.checks` judges it.
Two drivers supply the faults: :mod:`.processes` for real asyncio processes (``python -m
campaigns.outages``), and :mod:`.virtual` for a ``LocalSwarm`` in virtual time
(``tests/sim/test_outages.py``).

Only the public API is used, so the same code can be run against an earlier release.
"""
