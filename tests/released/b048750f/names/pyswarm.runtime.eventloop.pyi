from pyswarm.runtime import SystemClock as SystemClock
