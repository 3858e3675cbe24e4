"""Draws a plan for notebooks: one card for each node with its load, grouped by a label.

The HTML has inline styles only, and takes its text colour from the page. All text is escaped.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from html import escape

import attrs

from pyswarm.model.resources import NANO
from pyswarm.model.states import Availability, NodeState, TaskState
from pyswarm.model.strings import quantity
from pyswarm.scheduler.lookup import label_values
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import level_of

CARDS_MAX = 500  # a notebook stores its output, and each card takes about a kilobyte
FULL = 0.9  # the share of a resource from which its bar is red
BOX = "border:1px solid #8888;border-radius:6px;padding:6px;margin:3px"


@attrs.frozen
class Picture:
    """An HTML drawing of a plan, which notebooks display."""

    html: str = attrs.field(repr=False)

    def _repr_html_(self) -> str:
        return self.html


def default_label(infos: Collection[NodeInfo]) -> str:
    """Return the node label that most tasks are spread over, or else the most common label that
    divides the nodes into groups. Returns "" if there is no such label."""
    keys = Counter(key for info in infos for key in info.node.spec.labels)
    spreads = Counter(
        level.key
        for info in infos
        for task in info.tasks.values()
        for level in map(level_of, task.spec.placement.preferences[:1])
        if level is not None and not level.engine and level.key in keys
    )
    for key, _ in spreads.most_common(1):
        return key
    for key, _ in keys.most_common():
        if 1 < len({info.node.spec.labels.get(key): None for info in infos}) < len(infos):
            return key
    return ""


def draw(infos: Collection[NodeInfo], names: Mapping[str, str], label: str) -> str:
    """Return the HTML for these nodes, grouped by ``label`` unless it is empty. ``names`` maps node
    ids to display names."""
    values = label_values([info.node for info in infos], label) if label else {}
    groups: dict[str, list[str]] = {}
    for info in list(infos)[:CARDS_MAX]:
        groups.setdefault(values.get(info.id, ""), []).append(_card(info, names[info.id]))
    parts = []
    for value, cards in sorted(groups.items()):
        title = f"{label}={value}" if value else f"no {label}" if label else "nodes"
        row = f'<div style="display:flex;flex-wrap:wrap">{"".join(cards)}</div>'
        parts.append(f'<div style="{BOX}"><b>{escape(title)}</b>{row}</div>')
    if len(infos) > CARDS_MAX:
        parts.append(f"<div>… and {quantity(len(infos) - CARDS_MAX, 'more node')}</div>")
    return f'<div style="display:flex;flex-wrap:wrap;font-size:12px">{"".join(parts)}</div>'


def _card(info: NodeInfo, name: str) -> str:
    node, offer = info.node, info.offer
    tasks = [task for task in info.tasks.values() if task.desired_state <= TaskState.COMPLETE]
    reserved = [task.spec.resources.reservations for task in tasks]
    state = node.spec.availability if node.state is NodeState.READY else node.state
    note = "" if state is Availability.ACTIVE else f" ({state})"
    counts = Counter(task.service_name or task.service_id for task in tasks)
    lines = [
        f"<b>{escape(name)}</b>{note}",
        _bar(sum(r.nano_cpus for r in reserved) / NANO, offer.nano_cpus / NANO, "CPUs"),
        _bar(sum(r.memory_bytes for r in reserved) / 2**30, offer.memory_bytes / 2**30, "GiB"),
        *(f"<div>{escape(service)} &times; {count}</div>" for service, count in counts.items()),
    ]
    opacity = 1 if info.ready else 0.5
    return f'<div style="{BOX};width:130px;opacity:{opacity}">{"".join(lines)}</div>'


def _bar(used: float, total: float, unit: str) -> str:
    if not total:
        return ""
    colour = "#e5484d99" if used >= FULL * total else "#3e8ed099"
    share = f"{min(used / total, 1):.0%}"
    style = f"margin:2px 0;background:linear-gradient(90deg,{colour} {share},#8883 {share})"
    return f'<div style="{style}">{round(used, 2):g} of {round(total, 2):g} {unit}</div>'
