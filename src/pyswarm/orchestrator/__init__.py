"""Internal: the reconcilers, which decide what tasks should exist and allocate what each task
needs. Each reconciler has its own file.

A reconciler reads what changed and writes the consequences into the open transaction. The leader
calls all of them (``order.RECONCILERS``) until none of them writes anything. Their fields are
caches: ``rebuild`` creates an equivalent reconciler from the store.

Read ``task`` first (how a task is created, and when a slot is alive), then ``replicated``,
``restart``, ``update`` (rolling updates), ``allocate`` (addresses and ports) and ``reaper``.
``reasons`` lists the reasons for every write.
"""

from __future__ import annotations

from .reasons import CODES as CODES, sentence as sentence
