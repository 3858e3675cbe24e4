"""Searches for faults that have their own commands; see ``tests/README.md``."""
