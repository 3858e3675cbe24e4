"""Lets an event loop's thread run in the servers that embed Python: mod_wsgi and uWSGI."""

from __future__ import annotations

import logging
import sys
from functools import cache

from pyswarm._io.ioutil.internals import leave_signals_alone


@cache
def adapt_to_server() -> None:
    """Prepare the process for its first loop thread."""
    # mod_wsgi makes signal.signal succeed in every thread, so trio mistakes every thread for the
    # main thread.
    if "mod_wsgi" in sys.modules:
        leave_signals_alone()
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        logging.getLogger("pyswarm").warning(
            "uWSGI runs without threads, so the node and its locks stand still between requests; "
            "start uWSGI with --enable-threads"
        )
