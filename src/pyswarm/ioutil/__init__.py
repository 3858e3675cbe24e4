"""Internal: helpers for all I/O code: clocks, calls between event loops, exception groups, sockets,
HTTP and TLS."""

from __future__ import annotations

from pyswarm.ioutil.clock import SystemClock as SystemClock
