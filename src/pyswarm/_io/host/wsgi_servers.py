"""Lets an event loop's thread run in servers that change the interpreter: mod_wsgi and uWSGI, which
embed it, and those that patch it with gevent (``gunicorn -k gevent``).

Under gevent, a thread is a greenlet, and ``select.epoll`` is removed because it would block all
greenlets. trio runs well in a greenlet if it gets an epoll that waits through gevent, and if it
leaves signals alone. trio has no options for that, so four of its private names are replaced. Only
a client can run there: a node needs real threads for its disk and its routing mesh.
"""

import logging
import select
import sys
from functools import cache
from typing import Any

from pyswarm._io import internals
from pyswarm.errors import FailedPrecondition


@cache
def adapt_to_server() -> None:
    """Prepare the process for its first loop thread."""
    # mod_wsgi makes signal.signal succeed in every thread, so trio mistakes every thread for the
    # main thread.
    if "mod_wsgi" in sys.modules:
        internals.leave_signals_alone()
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        logging.getLogger("pyswarm").warning(
            "uWSGI runs without threads, so the node and its locks stand still between requests; "
            "start uWSGI with --enable-threads"
        )


def is_patched() -> bool:
    """Return whether gevent has replaced the parts of the standard library that trio needs."""
    monkey: Any = sys.modules.get("gevent.monkey")
    return monkey is not None and any(map(monkey.is_module_patched, ("threading", "select")))


def check_node_can_run() -> None:
    """Raise ``FailedPrecondition`` under gevent."""
    if is_patched():
        raise FailedPrecondition(
            "a node cannot run in a process that gevent has patched, because it needs real threads",
            hint="pass own_process=True, or use Cluster.connect",
        )


def adapt_to_gevent() -> None:
    """Prepare trio for a new loop thread, if gevent has patched this process.

    Raises ``FailedPrecondition`` if trio cannot work with the patches.
    """
    if not is_patched():
        return
    monkey: Any = sys.modules["gevent.monkey"]
    if sys.platform != "linux":
        raise FailedPrecondition(
            "pyswarm works under gevent only on Linux",
            hint="use a server with threads, such as gunicorn -k gthread",
        )
    internals.require(internals.GEVENT)
    are_greenlets = monkey.is_module_patched("threading")
    native_lock = monkey.get_original("threading", "Lock")
    if are_greenlets and internals.lock_of_worker_threads() is native_lock:
        raise FailedPrecondition(
            "gevent patched this process after pyswarm's Cluster (or trio) had been imported",
            hint="call gevent.monkey.patch_all() before other imports; with gunicorn --preload, do "
            "that at the top of gunicorn.conf.py",
        )
    internals.replace_select(_Select(monkey.get_original("select", "epoll"), are_greenlets))
    if are_greenlets:  # they all run in the main thread, whose signals belong to the application
        internals.leave_signals_alone()
        internals.give_entry_queues_a_native_lock()


class _Select:
    """The module ``select`` as trio needs it."""

    def __init__(self, epoll: Any, are_greenlets: bool) -> None:
        self.epoll = (lambda: _CooperativeEpoll(epoll())) if are_greenlets else epoll

    def __getattr__(self, name: str) -> Any:
        return getattr(select, name)


class _CooperativeEpoll:
    """An epoll object that lets other greenlets run while it waits."""

    def __init__(self, epoll: Any) -> None:
        self._epoll = epoll

    def poll(self, timeout: float, max_events: int) -> Any:
        gevent: Any = sys.modules["gevent"]
        if timeout > 0:
            gevent.select.select([self._epoll.fileno()], [], [], timeout)
        else:
            gevent.sleep(0)
        return self._epoll.poll(0, max_events)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._epoll, name)
