"""The value classes of the control socket, which the package itself imports only one by one."""

from pyswarm._api.control.wire_classes import _VALUES, value_class


def value_classes():
    """Return all classes that are sent field by field, by their names."""
    return {name: value_class(name) for name in _VALUES}
