"""Lets the conformance checks expect an exception without importing a test framework."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def expecting(expected: type[Exception], failure: str) -> Iterator[None]:
    """Fail with the message ``failure`` unless the block raises ``expected``."""
    with suppress(expected):
        yield
        raise AssertionError(failure)
