"""A bounded log of changed nodes, from which rankings of nodes are updated lazily.

Rankings are kept for many shapes and services at once. Updating all of them on each change would
take time in proportion to their number. So a change is recorded once, and each reader keeps its own
position. A reader that has fallen behind the start of the log must rebuild its ranking, which costs
no more than reading that many changes.
"""

from __future__ import annotations

ENTRIES_MIN = 1024  # entries kept even if there are few nodes


class ChangeLog:
    """Indexes of changed nodes, oldest first."""

    __slots__ = ("entries", "start")

    def __init__(self) -> None:
        self.entries: list[int] = []
        self.start: int = 0

    @property
    def end(self) -> int:
        """The position after the last entry."""
        return self.start + len(self.entries)

    def record(self, index: int, nodes: int) -> None:
        """Add a node. Drop the older entries if reading them would cost more than reading every
        one of the ``nodes``."""
        self.entries.append(index)
        if len(self.entries) > ENTRIES_MIN + 2 * nodes:
            dropped = len(self.entries) // 2
            self.start += dropped
            del self.entries[:dropped]

    def since(self, position: int) -> list[int] | None:
        """Return the nodes changed since ``position``, each once; None if entries were dropped."""
        if position < self.start:
            return None
        entries = self.entries[position - self.start :]
        return list(dict.fromkeys(entries)) if len(entries) > 1 else entries
