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

__all__ = [
    "Lookup", "OUTPUT_MAX", "STEPS_MAX", "TemplateError", "TemplateFailure", "check", "expand",
]  # fmt: skip

export_classes(globals())
