"""Builds nodes from the events of a YAML parser, in one pass without recursion.

The composer refuses duplicate keys, resolves aliases and merge keys, and counts the values that
aliases add, so that a few lines cannot become millions of values.
"""

from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any

from pyswarm._base.document.nodes import MappingNode, ScalarNode, SequenceNode
from pyswarm.errors import InvalidArgument

NESTING_MAX = 100  # real files have up to ten levels
ALIASED_MAX = 1_000_000  # values that aliases may add to a document
CHARACTERS_PER_VALUE = 32  # a text counts by its length, since each use of it may become a copy

Note = Callable[[InvalidArgument], None]

STANDARD = "tag:yaml.org,2002:"
STRING_TAGS = ("!", f"{STANDARD}str")
IMPLICIT_TAGS = tuple(STANDARD + kind for kind in ("int", "float", "bool", "null", "map", "seq"))


def refusal(file: str, line: int, problem: str, hint: str = "", at: str = "") -> InvalidArgument:
    """Return the error for a line (0: unknown) of a file; ``at`` is the path of the value."""
    where = f"{file}:{line}" if line else file
    details = {"file": file, "at": at} | ({"line": line} if line else {})
    return InvalidArgument(f"{where}: {at and f'{at}: '}{problem}", hint=hint, details=details)


class _OpenCollection:
    """An unfinished list or mapping; ``key`` is the key whose value comes next."""

    __slots__ = ("anchor", "before", "key", "merges", "node")

    def __init__(self, node: SequenceNode | MappingNode, anchor: str | None, before: int) -> None:
        self.node = node
        self.anchor = anchor
        self.before = before  # the number of values in the document before this collection
        self.key: ScalarNode | None = None
        self.merges: list[Any] | None = None


class Composer:
    """Builds the ``documents`` of a file. Nodes keep their tag if it is one of ``tags``.

    ``note`` gets the errors of duplicate keys, if the caller wants to continue after them.
    """

    def __init__(self, file: str, tags: Collection[str] = (), note: Note | None = None) -> None:
        self.file = file
        self.tags = tags
        self._note = note
        self.documents: list[Any] = []
        self._open: list[_OpenCollection] = []
        # Anchor name -> its node and the node's number of values.
        self._anchors: dict[str, tuple[Any, int]] = {}
        self._values = 0
        self._aliased = 0

    def compose(self, events: Iterable[Any]) -> list[Any]:
        """Process all events and return the documents."""
        import yaml

        handlers: dict[type, Callable[[Any], None]] = {
            yaml.ScalarEvent: self._scalar,
            yaml.AliasEvent: self._alias,
            yaml.SequenceStartEvent: partial(self._start, SequenceNode),
            yaml.MappingStartEvent: partial(self._start, MappingNode),
            yaml.SequenceEndEvent: self._end,
            yaml.MappingEndEvent: self._end,
            yaml.DocumentStartEvent: self._start_document,
        }
        for event in events:
            handler = handlers.get(event.__class__)
            if handler is not None:
                handler(event)
        return self.documents

    def _error(self, node: Any, problem: str, hint: str = "") -> InvalidArgument:
        """Return the error for ``node``, which is about to be added."""
        at = ""
        for collection in self._open:
            if isinstance(collection.node, SequenceNode):
                at += f"[{len(collection.node)}]"
            elif collection.key is not None:
                at += f".{collection.key}"
        return refusal(self.file, node.line, problem, hint, at.removeprefix("."))

    def _start_document(self, _: Any) -> None:
        self._anchors.clear()

    def _with_position(self, node: Any, event: Any) -> Any:
        """Set the position of ``node`` to the position of ``event``, and return ``node``."""
        mark = event.start_mark
        node.file, node.line, node.column = self.file, mark.line + 1, mark.column + 1
        return node

    def _check_tag(self, node: Any, tag: str) -> None:
        if tag in self.tags:
            node.tag = tag
        elif tag not in (*STRING_TAGS, *IMPLICIT_TAGS):
            # Any other tag may be a password that lacks its quotes.
            shown = f"tag {tag.replace(STANDARD, '!!')!r}" if STANDARD in tag else "this tag"
            raise self._error(node, f"{shown} is not known", "a string with '!' needs quotes")

    def _scalar(self, event: Any) -> None:
        node = self._with_position(ScalarNode(event.value), event)
        node.plain = event.implicit[0]
        if event.tag is not None:
            self._check_tag(node, event.tag)
            node.plain = node.plain or event.tag in (*IMPLICIT_TAGS, *self.tags)
        size = 1 + len(node) // CHARACTERS_PER_VALUE
        if event.anchor is not None:
            self._anchors[event.anchor] = node, size
        self._values += size - 1
        self._add(node)

    def _alias(self, event: Any) -> None:
        if event.anchor not in self._anchors:
            node = self._with_position(ScalarNode(), event)
            hint = "a string that begins with '*' needs quotes"
            # The name is not shown, since it may be a password that lacks its quotes.
            raise self._error(node, "this alias has no anchor above it", hint)
        node, size = self._anchors[event.anchor]
        self._values += size - 1
        self._aliased += size
        if self._aliased > ALIASED_MAX:
            raise self._error(node, f"aliases add more than {ALIASED_MAX} values, or as much text")
        self._add(node)

    def _start(self, cls: type[SequenceNode | MappingNode], event: Any) -> None:
        node = self._with_position(cls(), event)
        if event.tag is not None:
            self._check_tag(node, event.tag)
        if len(self._open) >= NESTING_MAX:
            raise self._error(node, f"nested more than {NESTING_MAX} levels deep")
        if self._open and self._open[-1].key is not None:
            node.line = self._open[-1].key.line
        self._open.append(_OpenCollection(node, event.anchor, self._values))

    def _end(self, _: Any) -> None:
        done = self._open.pop()
        for source in done.merges or ():
            for key, node in source.items():
                done.node.setdefault(key, node)  # type: ignore[union-attr]
        if done.anchor is not None:
            self._anchors[done.anchor] = done.node, self._values - done.before + 1
        self._add(done.node)

    def _add(self, node: Any) -> None:
        self._values += 1
        if not self._open:
            self.documents.append(node)
            return
        parent = self._open[-1]
        if isinstance(parent.node, SequenceNode):
            parent.node.append(node)
        elif parent.key is None:
            self._set_key(parent, node)
        else:
            if parent.key == "<<" and parent.key.plain:
                self._merge(parent, node)
            elif self._note is not None and isinstance(parent.node.get(parent.key), MappingNode):
                if isinstance(node, MappingNode):  # merge the duplicates, so that both are checked
                    parent.node[parent.key].update(node)
            else:
                parent.node[parent.key] = node
            parent.key = None

    def _set_key(self, parent: _OpenCollection, key: Any) -> None:
        if not isinstance(key, ScalarNode):
            raise self._error(key, "a list or mapping cannot be a key")
        if key in parent.node:
            first = next(existing for existing in parent.node if existing == key)
            problem = f"key {str(key)!r} is defined twice, first on line {first.line}"
            error = self._error(key, problem, "write both under one, or rename one")
            if self._note is None:
                raise error
            self._note(error)
        if key == "<<" and key.plain and parent.merges is not None:
            raise self._error(key, "'<<' is defined twice", "write it once: <<: [*first, *second]")
        parent.key = key

    def _merge(self, parent: _OpenCollection, node: Any) -> None:
        parent.merges = list(node) if isinstance(node, SequenceNode) else [node]
        if not all(isinstance(source, MappingNode) for source in parent.merges):
            raise self._error(node, "only mappings can be merged")
