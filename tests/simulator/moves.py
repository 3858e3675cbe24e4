"""Plans a rebalancing at once, which a node does in steps."""

from pyswarm._base.steps import finish
from pyswarm._core.node.handlers.rebalancing import plan_moves_in_steps
from pyswarm.scheduler import Scheduler


def plan_moves(view, services=(), now=0.0):
    return finish(plan_moves_in_steps(view, services, None, now, Scheduler))
