"""The record of what each client did and saw, as rows of plain data in order of time."""

from __future__ import annotations

from collections import defaultdict
from math import inf
from types import SimpleNamespace


class History:
    """Rows with a ``type``, a time ``at`` and a ``client``, and the operations that they form.

    An operation has an ``invoke`` row, and perhaps a ``return`` row with the same ``id``. Its
    ``outcome`` is ``ok``, ``refused`` or ``unknown``. An unknown one never ends, because it may
    take effect at any later time.
    """

    def __init__(self, rows):
        self.rows = sorted(rows, key=lambda row: row["at"])
        self._by_type = defaultdict(list)
        operations = {}
        for row in self.rows:
            self._by_type[row["type"]].append(SimpleNamespace(**row))
            if row["type"] == "invoke":
                operations[row["id"]] = {
                    **row,
                    "outcome": "unknown",
                    "began": row["at"],
                    "ended": inf,
                }
            elif row["type"] == "return" and row["outcome"] != "unknown":
                operations[row["id"]] |= {**row, "ended": row["at"]}
        self._operations = [SimpleNamespace(**one) for one in operations.values()]

    def events(self, type, **fields):
        """Return the rows of a type whose fields have these values."""
        return _matching(self._by_type[type], fields)

    def operations(self, action=None, **fields):
        """Return the operations whose fields have these values, in order of their start."""
        return _matching(self._operations, {"action": action, **fields} if action else fields)

    @property
    def final_states(self):
        """The last state that each client read after the faults had ended."""
        return {row.client: row.state for row in self.events("final")}

    @property
    def final_state(self):
        """The very last of those, or None."""
        return next((row.state for row in reversed(self.events("final"))), None)


def _matching(items, fields):
    return [one for one in items if fields.items() <= vars(one).items()]
