"""Tests the parsers of external input with corrupted and very large inputs.

``python -m campaigns.fuzz`` fuzzes them for long.
"""

from .table import PARSERS as PARSERS, Parser as Parser
