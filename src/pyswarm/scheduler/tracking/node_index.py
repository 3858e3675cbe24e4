"""Finds the nodes that a constraint names, and those that are alike for the built-in filters."""

from __future__ import annotations

from pyswarm.model.objects import Node
from pyswarm.scheduler.matching.constraint import fold
from pyswarm.scheduler.matching.node import ClassKey, NodeInfo, class_key


class NodeIndex:
    """Node indexes by name and by class."""

    def __init__(self) -> None:
        self.named: dict[tuple[str, str], dict[int, None]] = {}
        """Node indexes by id, host name and address, each as a constraint's key and value."""
        self.classes: dict[ClassKey, int] = {}
        self.members: dict[int, dict[int, None]] = {}
        """The indexes of the nodes in each class; empty classes are deleted."""
        self.classes_made: int = 0  # also the id of the next new class

    def enter_class(self, node: Node, index: int) -> int:
        """Add a node to its class and return the class id."""
        key = class_key(node)
        class_id = self.classes.get(key)
        if class_id is None:
            class_id = self.classes[key] = self.classes_made
            self.classes_made += 1
            self.members[class_id] = {}
        self.members[class_id][index] = None
        return class_id

    def leave_class(self, info: NodeInfo) -> None:
        """Remove a node, as it was before its change, from its class."""
        members = self.members[info.class_id]
        del members[info.index]
        if not members:
            del self.members[info.class_id]
            del self.classes[class_key(info.node)]

    def _names(self, info: NodeInfo) -> tuple[tuple[str, str], ...]:
        address = "" if info.address is None else str(info.address)
        return (
            ("node.id", fold(info.node.id)),
            ("node.hostname", fold(info.node.hostname)),
            ("node.ip", address),
        )

    def add_names(self, info: NodeInfo) -> None:
        for key in self._names(info):
            self.named.setdefault(key, {})[info.index] = None

    def remove_names(self, info: NodeInfo) -> None:
        for key in self._names(info):
            holders = self.named[key]
            del holders[info.index]
            if not holders:
                del self.named[key]
