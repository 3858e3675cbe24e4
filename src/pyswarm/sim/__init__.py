"""Internal: the simulator: a whole swarm in virtual time, with faults from a seed.

``world`` runs real node machines on simulated networks, disks and executors; ``simulation`` runs
one history (faults, recovery, convergence), ``campaign`` many of them; :mod:`pyswarm.invariants`
has the invariants; ``recording`` replays one node; ``certificates`` simulates certificates that
expire and are replaced, by which hosts trust each other. The same seed gives the same history,
event for event.
"""

from __future__ import annotations

from pyswarm.invariants import (
    Checker as Checker,
    Violation as Violation,
    check_settled as check_settled,
    check_view as check_view,
)

from .certificates import Certificates as Certificates
from .faults import Faults as Faults
from .recording import Recording as Recording, replay as replay
from .simulation import History as History, Simulation as Simulation
from .world import World as World
