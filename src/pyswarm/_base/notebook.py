"""Tables for notebooks: what ``_repr_html_`` returns. All text is escaped."""

from collections.abc import Iterable, Sequence


def table(head: Sequence[str], rows: Iterable[Sequence[object]], caption: str = "") -> str:
    """Return an HTML table."""
    parts = ["<table>"]
    if caption:
        parts.append(f"<caption>{_text(caption)}</caption>")
    parts += ["<thead>", _row("th", head), "</thead><tbody>"]
    parts += [_row("td", row) for row in rows]
    return "".join([*parts, "</tbody></table>"])


def _text(value: object) -> str:
    """Escape markup, and the invisible characters that could hide or reorder the text."""
    from html import escape  # slow to import, and only a notebook needs it

    characters = (c if c.isprintable() or c.isspace() else ascii(c)[1:-1] for c in str(value))
    return escape("".join(characters))


def _row(tag: str, cells: Iterable[object]) -> str:
    rendered = (f'<{tag} style="text-align:left">{_text(cell)}</{tag}>' for cell in cells)
    return f"<tr>{''.join(rendered)}</tr>"
