"""A base class that remembers its constructor's arguments, so another process can recreate it."""

from typing import Any, Self


class Recreatable:
    """A base class for executors, which hold threads and files and so cannot be pickled."""

    __arguments: tuple[tuple[Any, ...], dict[str, Any]]

    def __new__(cls, *args: object, **kwargs: object) -> Self:
        instance = super().__new__(cls)
        instance.__arguments = args, kwargs
        return instance

    def _constructor_arguments(self) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the positional and keyword arguments that create an equivalent object."""
        return self.__arguments
