"""The result of ``Fleet.capacity``."""

from __future__ import annotations


class Capacity(int):
    """A number of replicas. Its ``repr``, which pytest shows in a failure, says what limits it."""

    limited_by: str
    """Why one more replica has no place, as in ``insufficient resources on 4 nodes``."""

    def __new__(cls, replicas: int, limited_by: str = "") -> Capacity:
        capacity = super().__new__(cls, replicas)
        capacity.limited_by = limited_by
        return capacity

    def __repr__(self) -> str:
        return f"<{int(self)} replicas: {self.limited_by}>"

    def __str__(self) -> str:
        return str(int(self))
