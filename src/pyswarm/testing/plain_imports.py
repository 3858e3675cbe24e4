"""Keeps pytest from rewriting the assertions in pyswarm's own modules.

pytest rewrites every module of a distribution that has a plug-in, and ignores their bytecode. That
takes seconds in each new environment. With ``PYTEST_DONT_REWRITE``, it would still compile them.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType

REWRITTEN = ("pyswarm.testing.executors", "pyswarm.testing.fields", "pyswarm.testing.programs")
"""The modules whose assertions are about the user's code, and should show their values."""


class PlainImports:
    """A finder that passes pyswarm's modules on to the later finders, except for pytest's."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec that a module of pyswarm would have without pytest."""
        if not name.startswith("pyswarm.") or name in REWRITTEN:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            is_usable = hasattr(finder, "find_spec") and not _is_rewriter(finder)
            if is_usable and (spec := finder.find_spec(name, path, target)):
                return spec
        return None


def skip_assertion_rewriting() -> None:
    """Put the finder just before pytest's. Outside pytest, this does nothing."""
    for index, finder in enumerate(sys.meta_path):
        if _is_rewriter(finder):
            sys.meta_path.insert(index, PlainImports())
            return


def _is_rewriter(finder: object) -> bool:
    # pytest does not export the class. If it is renamed, imports only become slower.
    return type(finder).__name__ == "AssertionRewritingHook"
