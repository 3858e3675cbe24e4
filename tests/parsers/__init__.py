"""Tests the parsers of external input with corrupted and very large inputs.

``python -m fuzz`` fuzzes them for long.
"""

from .table import PARSERS as PARSERS, Parser as Parser
