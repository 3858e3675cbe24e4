"""``pyswarm.blocking`` has the signatures and docstrings of the asynchronous API."""

from __future__ import annotations

import inspect

import pyswarm
from pyswarm import blocking
from support import blocking_stub


def test_the_stub_is_current(rewrite: bool) -> None:
    text = blocking_stub.Stub().text()
    if rewrite:
        blocking_stub.STUB.write_text(text)
    assert blocking_stub.STUB.read_text() == text, f"run `{blocking_stub.COMMAND}`"


def test_the_stub_describes_what_exists_at_run_time() -> None:
    for (_, name), definition in blocking_stub.api_classes().items():
        cls = getattr(blocking, name)
        for node in definition.body:
            if isinstance(node, blocking_stub.Function) and not node.name.startswith("_"):
                assert hasattr(cls, node.name), f"{name}.{node.name}"


def test_methods_have_signatures_and_docstrings() -> None:
    for name in ("init", "rebalance", "events"):
        method, original = getattr(blocking.Cluster, name), getattr(pyswarm.Cluster, name)
        assert inspect.signature(method) == inspect.signature(original)
        assert inspect.getdoc(method) == inspect.getdoc(original)
        assert not inspect.iscoroutinefunction(method)
