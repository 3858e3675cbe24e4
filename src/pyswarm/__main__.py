"""``python -m pyswarm …`` is equivalent to the ``pyswarm`` command."""

from pyswarm.cli import main

if __name__ == "__main__":
    main()
