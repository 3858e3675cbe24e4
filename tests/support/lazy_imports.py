"""The modules that only a program with its own node should load."""

from __future__ import annotations

MACHINERY = {
    *("pyswarm.raft", "pyswarm.scheduler", "pyswarm.executors", "pyswarm._io.dataplane"),
    *("pyswarm.storage", "pyswarm._core.node.machine", "pyswarm._runtime.node", "cryptography"),
}
