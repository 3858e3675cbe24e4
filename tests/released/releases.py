"""The released commits."""

from __future__ import annotations

import pytest

FORMATS = {"e0c1718": 1, "b048750f": 2, "acce7656": 3, "63c9c65f": 4, "a111ef92": 5, "bd098373": 6}
"""The storage format of each release, from the oldest to the newest."""

*OLDER, NEWEST = FORMATS

COMMITS = [NEWEST, *(pytest.param(commit, marks=pytest.mark.long) for commit in OLDER)]
"""Test parameters. Older releases are ``long``, so that the default run does not grow."""
