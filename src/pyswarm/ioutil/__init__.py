"""Internal: the base of all I/O: clocks, waiting tasks, plain exceptions, and trio inside
asyncio."""

from __future__ import annotations

from pyswarm.ioutil.clock import SystemClock as SystemClock
