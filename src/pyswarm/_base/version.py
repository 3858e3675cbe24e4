"""The version of pyswarm. The build reads it from here (see ``pyproject.toml``)."""

__version__ = "2.0.0"
