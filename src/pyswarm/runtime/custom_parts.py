"""Checks the custom parts that are passed to a node, before anything runs."""

from __future__ import annotations

from typing import Any

from pyswarm.errors import InvalidArgument
from pyswarm.ioutil.loops import is_async
from pyswarm.node.admission import admission_functions
from pyswarm.node.plugins import ADMISSION, FILTER, IPAM, STRATEGY, plugin_name
from pyswarm.runtime.ipam_drivers import checked_drivers
from pyswarm.scheduler.filters import as_filter
from pyswarm.scheduler.policy import scheduler_maker
from pyswarm.scheduler.strategy import STRATEGIES, strategy_of


def with_checked_plugins(options: dict[str, Any]) -> dict[str, Any]:
    """Return a node's options with its plug-ins and their names, as ``Settings`` takes them."""
    options = dict(options)
    admission = options["admission"] = admission_functions(options.get("admission", ()))
    drivers = options["ipam"] = checked_drivers(options.get("ipam", {}))
    names = [ADMISSION + plugin_name(one) for one in admission] + [IPAM + one for one in drivers]
    if "strategy" in options or "filters" in options:
        strategy = strategy_of(options.pop("strategy", None))
        filters = [as_filter(one) for one in options.pop("filters", ())]
        options["make_scheduler"] = scheduler_maker(strategy, filters)
        names += [FILTER + plugin_name(one) for one in filters]
        # Every manager has the built-in strategies.
        if type(strategy) not in map(type, STRATEGIES.values()):
            names.append(STRATEGY + plugin_name(strategy))
    return options | {"plugins": tuple(sorted(set(names)))}


def check_storage(storage: object, state_dir: object) -> None:
    """Raise ``InvalidArgument`` unless ``storage`` is a storage, and the only place for state."""
    if state_dir is not None:
        raise InvalidArgument("give a state_dir or a storage, not both")
    methods = [getattr(storage, name, None) for name in ("load", "write")]
    if isinstance(storage, type) or not all(callable(one) and not is_async(one) for one in methods):
        raise InvalidArgument(
            f"not a storage: {storage!r}",
            hint="it needs the plain methods load() and write(); see pyswarm.storage.Storage",
        )


def check_has_state(state: object) -> None:
    """Raise ``InvalidArgument`` if a node is to be restarted without a state directory or
    storage."""
    if state is None:
        raise InvalidArgument("restarting a node needs its state_dir or its storage")
