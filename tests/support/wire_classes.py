"""The classes of the control socket, which the package itself imports only one by one."""

from importlib import import_module

from pyswarm._api.control.wire_classes import _VALUES, value_class
from pyswarm._api.sdk.operations import _TARGET_MODULES, TARGETS


def value_classes():
    """Return all classes that are sent field by field, by their names."""
    return {name: value_class(name) for name in _VALUES}


def all_targets():
    """Return every class that the control socket serves, by its name there."""
    for module in _TARGET_MODULES:
        import_module(f"pyswarm._api.sdk.{module}")
    return TARGETS
