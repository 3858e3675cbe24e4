"""Tools for users' tests: in-process swarms, an executor conformance kit, a pytest plugin.

``LocalSwarm`` is a whole swarm in memory; ``placement`` tests where tasks would run; ``executors``
tests an executor of your own; pytest loads ``plugin`` by itself. ``linearizable`` and the ``raft_``
modules are for tests of Raft.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm.testing.behaviours import Behaviours
    from pyswarm.testing.local import LocalSwarm, LocalSwarmOptions, RestartOptions

__all__ = [
    "Behaviours", "LocalSwarm", "LocalSwarmOptions", "RestartOptions",
]  # fmt: skip

if not TYPE_CHECKING:  # type checkers would accept every misspelt name
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.testing.behaviours": "Behaviours",
            "pyswarm.testing.local": "LocalSwarm LocalSwarmOptions RestartOptions",
        },
    )
