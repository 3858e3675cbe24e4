"""Compares filtered lists of objects with a simple model, after random changes."""

from __future__ import annotations

from support.credentials import Report

NAMES = [a + b + c for a in ("a", "B", "é") for b in ("", "/", "*", " x") for c in ("", "1", "Z")]
LABELS = [{}, {"a": "1"}, {"a": "2", "b": "1"}, {"a": "1", "b": "1"}, {"a": ""}, {"a=1": "2"}]
FILTERS = {
    None: lambda labels: True,
    (): lambda labels: False,
    "a": lambda labels: "a" in labels,
    "a=1": lambda labels: labels.get("a") == "1",
    ("a=1", "a=2", "b"): lambda labels: labels.get("a") in ("1", "2") or "b" in labels,
    (("a", "1"), ("b", "1")): lambda labels: labels == {"a": "1", "b": "1"},
    (("a", ""),): lambda labels: labels == {"a": ""},
    (("a=1", "2"),): lambda labels: "a=1" in labels,
}


def names(objects):
    return [one.name for one in objects]


def some_filter(rng, fold=str):
    """Return the keywords of a filter, and a function that tests a name and its labels."""
    prefix, label = (
        rng.choice(["", "", "A", "b/", "B/", "a*", "É", "é", "B ", "c"]),
        rng.choice([*FILTERS]),
    )
    is_mapping = bool(label) and isinstance(label[0], tuple)
    keywords = {"prefix": prefix, "label": dict(label) if is_mapping else label}
    return (
        keywords,
        lambda name, labels: fold(name).startswith(fold(prefix)) and FILTERS[label](labels),
    )


async def change_some(cluster, stored, rng):
    """Make one transaction, and keep ``stored`` in order of creation."""
    handles = {one.name: one for one in await cluster.objects(Report).list()}
    async with cluster.transaction() as tx:
        for name in rng.sample(NAMES, 12):
            if name in stored and rng.random() < 0.3:
                tx.objects(Report).remove(handles[name])
                del stored[name]
            elif name in stored:
                stored[name] = rng.choice(LABELS)
                tx.objects(Report).update(handles[name], Report(), labels=stored[name])
            else:
                stored[name] = rng.choice(LABELS)
                tx.objects(Report).create(name, Report(), labels=stored[name])


async def check_lists(reports, stored, rng, *, fold=str, order=str):
    """``fold`` is how the class compares names, and ``order`` how the stored kind sorts them."""
    keywords, matches = some_filter(rng, fold)
    expected = [name for name, labels in stored.items() if matches(name, labels)]
    assert names(await reports.list(**keywords)) == expected, keywords
    limit, after = rng.choice([1, 2, 5, None]), rng.choice([None, "", "A/", "b", "B/z"])
    rest = sorted((name for name in expected if order(name) > order(after or "")), key=order)
    while limit or after is not None:
        page = names(await reports.list(**keywords, limit=limit, after=after))
        assert page == rest[:limit], (keywords, limit, after)
        if not page:
            return
        after, rest = page[-1] if order is str else page[-1].swapcase(), rest[len(page) :]
