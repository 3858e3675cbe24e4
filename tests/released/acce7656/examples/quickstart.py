"""Run a swarm of 3 managers and 2 workers in this process and inject failures, in under a minute.

The steps are in ``pyswarm.cli.demo``, which is also available as ``pyswarm demo``.
"""

from pyswarm.cli.demo import run

if __name__ == "__main__":
    run()
