"""The placement policy of a manager: its strategy and custom filters.

Both are code, so they cannot be settings of the swarm: each manager gets them from the program that
starts it. Only the current leader's strategy and filters are used, so all managers should have the
same policy. The plug-ins are called within a turn, so they must not wait or use randomness.
"""

from collections.abc import Callable, Iterable
from functools import partial

from pyswarm.errors import InvalidArgument
from pyswarm.model.settings.policies import parse_policy
from pyswarm.model.settings.shares import check_shares
from pyswarm.model.specs import ServiceSpec
from pyswarm.scheduler.matching.constraint import Constraint
from pyswarm.scheduler.matching.filters import Filter, FilterFunction, as_filter
from pyswarm.scheduler.matching.neighbours import on_neighbours
from pyswarm.scheduler.ranking.strategy import Strategy, strategy_of
from pyswarm.scheduler.scheduler import Scheduler

MakeScheduler = Callable[[], Scheduler]  # creates an empty scheduler
FILTER = "filter:"  # begins the name of a filter in `Swarm.plugins`


def scheduler_maker(
    strategy: Strategy | str | None = None, filters: Iterable[Filter | FilterFunction] | None = None
) -> MakeScheduler:
    """Create a factory of schedulers with this strategy (an object or a name) and these filters.

    Raises:
        InvalidArgument: one of them is not a strategy or filter.
    """
    listed = tuple(map(as_filter, filters or ()))
    return partial(Scheduler, strategy=strategy_of(strategy), filters=listed)


def check_policy(spec: ServiceSpec) -> None:
    """Raise ``InvalidArgument`` if a service's scheduling labels or shares are malformed."""
    check_shares(spec.task.resources.reservations.generic)
    for text, _ in parse_policy(spec).affinities if spec.labels else ():
        Constraint.parse(text)
        if on_neighbours((text,)):
            raise InvalidArgument(
                f"the affinity {text!r} refers to other services, but must refer to nodes",
                hint="use it as a constraint",
            )
