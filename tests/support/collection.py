"""A pytest plug-in that shortens the collection, which every worker does for the whole suite.

In a new clone, most of that time goes into compiling the tests. Each worker therefore visits the
files in a different order, and finds most of them already compiled by another worker. A run of the
quick tests does not even import a file whose ``pytestmark`` begins with ``long`` or ``release``.
"""

from __future__ import annotations

import gc
import re
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

QUICK = "not long"
LONG_FILE = re.compile(rb"^pytestmark = \[?\s*pytest\.mark\.(long|release)\b", re.MULTILINE)


class FastCollection:
    """Spreads the compilation over the workers, and keeps the garbage collector out of it."""

    def __init__(self, config: pytest.Config) -> None:
        self._worker: str | None = getattr(config, "workerinput", {}).get("workerid")

    def pytest_ignore_collect(self, collection_path: Path, config: pytest.Config) -> bool | None:
        if config.option.markexpr == QUICK and collection_path.match("test_*.py"):
            return bool(LONG_FILE.search(collection_path.read_bytes())) or None
        return None

    @pytest.hookimpl(wrapper=True)
    def pytest_collection(self) -> Iterator[None]:
        """The modules and tests live until the end, so garbage collections need not visit them."""
        gc.disable()
        try:
            return (yield)
        finally:
            gc.collect()
            gc.freeze()
            gc.enable()

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self, collector: pytest.Collector) -> Iterator[None]:
        report = yield
        if self._worker is not None and isinstance(collector, pytest.Directory):
            Random(self._worker).shuffle(report.result)
        return report

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Iterator[None]:
        """Sort the files by path, because all workers must report the same list."""
        if self._worker is not None:
            items.sort(key=lambda item: item.path.parts)
        return (yield)
