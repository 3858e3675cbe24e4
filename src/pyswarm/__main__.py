"""``python -m pyswarm …`` is equivalent to the ``pyswarm`` command."""

from pyswarm.cli import script

if __name__ == "__main__":
    script()
