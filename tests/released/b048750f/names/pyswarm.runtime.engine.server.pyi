from pyswarm.runtime.engine import Engine as Engine
