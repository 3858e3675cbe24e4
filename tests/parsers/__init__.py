"""Parsers of what comes from outside: spoiled inputs, and much larger ones than usual.

``python -m fuzz`` fuzzes them for long.
"""

from .table import PARSERS as PARSERS, Parser as Parser
