"""Tables for notebooks: what ``_repr_html_`` returns. All text is escaped."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape


def table(head: Sequence[str], rows: Iterable[Sequence[object]], caption: str = "") -> str:
    """Return an HTML table."""
    parts = ["<table>"]
    if caption:
        parts.append(f"<caption>{escape(caption)}</caption>")
    parts += ["<thead>", _row("th", head), "</thead><tbody>"]
    parts += [_row("td", row) for row in rows]
    return "".join([*parts, "</tbody></table>"])


def _row(tag: str, cells: Iterable[object]) -> str:
    rendered = (f'<{tag} style="text-align:left">{escape(str(cell))}</{tag}>' for cell in cells)
    return f"<tr>{''.join(rendered)}</tr>"
