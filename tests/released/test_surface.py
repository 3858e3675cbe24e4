"""The comparison of Python APIs reports breaking changes, and only those."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path

import pytest

from released.promise import broken
from released.record import own_names, stubs

HOUSE = """
from __future__ import annotations
import attrs
from enum import Enum
from typing import Protocol, TypedDict, Unpack

class Options(TypedDict, total=False):
    colour: str
    size: int

class Problem(Exception): ...
class NotThere(Problem): ...

class Colour(Enum):
    RED = "red"
    BLUE = "blue"

class Painter(Protocol):
    def paint(self, wall): ...

class Base:
    def knock(self): ...

class Door(Base):
    def __init__(self):
        self.handle = 1
    async def open(self, key, *, wide=False): ...
    @property
    def is_open(self): ...

@attrs.frozen
class Window:
    width: int
    height: int = 2

KINDS = ("bay", "sash")

def build(name, floors=1, *, roof=True, **options: Unpack[Options]): ...
"""


def missed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, **after: str) -> list[str]:
    """Return the breaking changes from ``HOUSE`` to the modules whose sources are in ``after``."""
    for folder, sources in {"then": {"house": HOUSE}, "now": after}.items():
        (tmp_path / folder).mkdir()
        for name, text in sources.items():
            (tmp_path / folder / f"{name}.py").write_text(text)
    with monkeypatch.context() as then:
        then.syspath_prepend(tmp_path / "then")
        then.setitem(sys.modules, "house", import_module("house"))
        made = stubs({"house": own_names(import_module("house"))}, "door.handle")
    monkeypatch.delitem(sys.modules, "house")
    monkeypatch.syspath_prepend(tmp_path / "now")
    return broken({name: "\n".join(lines) for name, lines in made.items()})


@pytest.mark.parametrize(
    ("old", "new", "finding"),
    [
        ("floors=1, ", "", "house.build(floors): parameter was removed"),
        ("    def knock(self): ...", "    ...", "house.Base.knock: public object was removed"),
        ("floors=1", "floors=2", "house.build(floors): parameter default was changed: 1 -> 2"),
        (
            "name, floors",
            "name, town, floors",
            "house.build(town): parameter was added as required",
        ),
        ("    size: int", "", "house.build(size): parameter was removed"),
        ("height: int", "high: int", "house.Window.__init__(height): parameter was removed"),
        ("self.handle", "self._handle", "house.Door.handle: public object was removed"),
        ("NotThere(Problem)", "NotThere(Exception)", "house.NotThere: is no Problem any more"),
        ("async def open", "def open", "house.Door.open: is awaited no more"),
        ('"blue"', '"navy"', "house.Colour.BLUE: was 'blue', is 'navy'"),
        ('"bay", ', "", "house.KINDS: was ('bay', 'sash'), is 'sash'"),
        ("wall): ...", "wall): ...\n    def dry(self): ...", "house.Painter.dry: …"),
    ],
)
def test_breaking_change_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, finding: str
) -> None:
    assert HOUSE.count(old) == 1
    found = missed(tmp_path, monkeypatch, house=HOUSE.replace(old, new))
    assert any(one.startswith(finding.rstrip("…")) for one in found), found


def test_removed_module_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert missed(tmp_path, monkeypatch, villa=HOUSE) == ["house: the module is gone"]


MOVED = """
def __getattr__(name):
    import villa, warnings
    if name == "Door":
        warnings.warn("house.Door is villa.Door", DeprecationWarning)
    return getattr(villa, name)
"""


OTHER_FIELDS = """
@attrs.frozen
class Pane:
    height: int
    width: int

class Window(Pane):
    def __init__(self, width, height=2):
        super().__init__(height, width)
"""


@pytest.mark.parametrize(
    "after",
    [
        {"house": HOUSE.replace("floors=1", "floors=1, doors=1")},
        {
            "house": HOUSE.replace("class Base", "class Ground").replace("(Base)", "(Ground)")
            + "Base = Ground"
        },
        {"house": MOVED, "villa": HOUSE},
        {"house": HOUSE.replace("class Window", "class Opening") + OTHER_FIELDS},
    ],
    ids=["a new argument", "another name", "another module", "other fields"],
)
def test_compatible_changes_are_not_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, after: dict[str, str]
) -> None:
    assert missed(tmp_path, monkeypatch, **after) == []
