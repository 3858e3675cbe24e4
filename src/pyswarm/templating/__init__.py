"""Swarm's templates: the syntax of Go's text/template, parsed here and run in jinja2's sandbox.

Read in this order: ``lexer`` and ``parser`` (from text to the tree in ``syntax``), ``values``,
``functions`` and ``formats`` (the data and functions of a template), ``translate`` (from that tree
to a jinja2 tree), ``engine`` (runs templates within limits) and ``task`` (the placeholders of a
service). :func:`expand` can be used alone. Importing this package does not load jinja2.
"""

from pyswarm._base.exports import export_classes
from pyswarm.errors import TemplateError, TemplateFailure

from .engine import STEPS_MAX, Lookup, check, expand
from .formats import OUTPUT_MAX
from .task import (
    DRIVER,
    check_container,
    check_payload,
    expand_container,
    expand_payload,
    expand_task,
    task_context,
)
from .values import Struct

Failure = TemplateFailure  # the released name

__all__ = [
    "DRIVER", "Failure", "Lookup", "OUTPUT_MAX", "STEPS_MAX", "Struct", "TemplateError", "check",
    "check_container", "check_payload", "expand", "expand_container", "expand_payload",
    "expand_task", "task_context",
]  # fmt: skip

export_classes(globals())
