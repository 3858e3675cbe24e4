"""Tools for testing code that uses or extends pyswarm.

:class:`LocalSwarm` runs a whole swarm in one process, and :class:`VirtualEventLoop` runs it with
asyncio code in virtual time. ``placement`` tests where tasks would run, and ``executors`` is the
conformance suite for custom executors. pytest loads the fixtures in ``plugin`` automatically.
``linearizable`` and ``raft`` are for testing Raft.
"""

from typing import TYPE_CHECKING

from pyswarm._base.exports import on_first_use
from pyswarm.testing.plain_imports import skip_assertion_rewriting

if TYPE_CHECKING:
    from pyswarm.testing.behaviours import Behaviours
    from pyswarm.testing.disk_machines import check_disk_machine
    from pyswarm.testing.external_ca import check_external_ca
    from pyswarm.testing.local import LocalSwarm, LocalSwarmOptions, RestartOptions
    from pyswarm.testing.parts import (
        check_ipam_driver,
        check_secret_driver,
        check_storage,
        check_transport,
    )
    from pyswarm.testing.releases import check_releases
    from pyswarm.testing.virtual.event_loop import VirtualEventLoop

__all__ = [
    "Behaviours", "LocalSwarm", "LocalSwarmOptions", "RestartOptions", "VirtualEventLoop",
    "check_disk_machine", "check_external_ca", "check_ipam_driver", "check_releases",
    "check_secret_driver", "check_storage", "check_transport",
]  # fmt: skip

skip_assertion_rewriting()  # before pytest imports the plug-in

# If type checkers saw `__getattr__`, they would accept every misspelt name.
if not TYPE_CHECKING:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.testing.behaviours": "Behaviours",
            "pyswarm.testing.external_ca": "check_external_ca",
            "pyswarm.testing.disk_machines": "check_disk_machine",
            "pyswarm.testing.local": "LocalSwarm LocalSwarmOptions RestartOptions",
            "pyswarm.testing.parts": """
                check_ipam_driver check_secret_driver check_storage check_transport
            """,
            "pyswarm.testing.releases": "check_releases",
            "pyswarm.testing.virtual.event_loop": "VirtualEventLoop",
        },
    )
