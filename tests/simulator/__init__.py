"""The simulator that tests pyswarm itself: whole swarms in virtual time, under seeded faults.

``world`` runs real node machines on simulated networks, disks and executors. A *history* is one
simulated run of a swarm: faults, recovery and convergence. ``simulation`` runs one history, and
``campaign`` runs many histories. ``recording`` replays one node, and ``certificates`` simulates the
expiry and renewal of the certificates by which hosts trust each other. The invariants are in
:mod:`pyswarm._core.invariants` and ``checks``. The same seed gives the same history, event for
event.
"""

from pyswarm._core.invariants import Violation as Violation, check_view as check_view
from pyswarm._core.sim.faults import Faults as Faults
from simulator.checks.settled import check_settled as check_settled

from .certificates import Certificates as Certificates
from .recording import replay as replay
from .simulation import History as History, Simulation as Simulation
from .world import World as World
