"""Gives the requests of a repeated call the ids that they had the first time.

When the node behind a control socket dies, a client cannot know whether its call took effect, and
repeats it on the next node. The leader applies each request id once. So the requests of such a call
get ids that depend only on the call, on the kind of request and on its object. They must not depend
on their order alone, since the repeated call skips the steps that it finds done.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import attrs


@attrs.define
class _Call:
    id: str
    requests: Counter[str] = attrs.Factory(Counter)


_current: ContextVar[_Call | None] = ContextVar("call", default=None)


@contextmanager
def repeatable(call_id: str) -> Iterator[None]:
    """Derive the ids of this block's requests from ``call_id``, unless it is empty."""
    call = _Call(call_id)
    token = _current.set(call)
    try:
        yield
    finally:
        call.id = ""  # background tasks that the call started have inherited the context
        _current.reset(token)


def repeatable_id(body: Any) -> str:
    """Return the id for a request within :func:`repeatable`, and "" elsewhere."""
    call = _current.get()
    if call is None or not call.id:
        return ""
    subject = _subject(body)
    call.requests[subject] += 1
    key = f"{call.id} {call.requests[subject]} {subject}"
    return hashlib.sha256(key.encode(errors="backslashreplace")).hexdigest()[:32]


def _subject(body: Any) -> str:
    """Return a request's class with the id or name of its object, which is its first field."""
    first = getattr(body, attrs.fields(type(body))[0].name)
    if isinstance(first, tuple):  # the steps of a transaction
        first = [_subject(one) if attrs.has(type(one)) else one for one in first]
    elif attrs.has(type(first)):  # a spec
        first = getattr(first, "kind", ""), getattr(first, "name", "")
    elif not isinstance(first, str):
        first = ""  # a version, which differs once the request has been applied
    return f"{type(body).__name__} {first!r}"
