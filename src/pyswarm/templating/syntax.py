"""The syntax tree of a template, like that of Go's parser. Errors quote ``str(node)``.

``position`` is the position that Go reports for a node: for ``.A.B`` it is the position of ``.B``,
because Go creates the chain when it reaches the second field.
"""

from __future__ import annotations

import attrs


@attrs.frozen
class Literal:
    """A string, number, true, false or nil; ``source`` is its text in the template."""

    value: object
    source: str
    position: int

    def __str__(self) -> str:
        return self.source


@attrs.frozen
class Dot:
    position: int

    def __str__(self) -> str:
        return "."


@attrs.frozen
class Field:
    """``.A.B``: a chain of fields of ``.``, the current value."""

    names: tuple[str, ...]
    position: int

    def __str__(self) -> str:
        return "".join(f".{name}" for name in self.names)


@attrs.frozen
class Variable:
    """``$x.A``. ``cell`` is the number of the storage cell that the variable's declaration was
    given; cell 0 is ``$``, the template's whole data."""

    name: str
    cell: int
    names: tuple[str, ...]
    position: int

    def __str__(self) -> str:
        return ".".join((self.name, *self.names))


@attrs.frozen
class Function:
    name: str
    position: int

    def __str__(self) -> str:
        return self.name


@attrs.frozen
class Chain:
    """``(…).A``."""

    inner: Pipeline
    names: tuple[str, ...]
    position: int

    def __str__(self) -> str:
        return f"({self.inner})" + "".join(f".{name}" for name in self.names)


@attrs.frozen
class Command:
    """A function or value, with its arguments."""

    args: tuple[Term, ...]
    position: int

    def __str__(self) -> str:
        return " ".join(f"({a})" if isinstance(a, Pipeline) else str(a) for a in self.args)


@attrs.frozen
class Pipeline:
    """Commands, each of which gets the value of the previous command as its last argument.
    ``cells`` are the storage cells of the ``variables`` that it declares or assigns."""

    commands: tuple[Command, ...]
    position: int
    variables: tuple[str, ...]
    sign: str
    cells: tuple[int, ...]

    def __str__(self) -> str:
        start = f"{', '.join(self.variables)} {self.sign} " if self.variables else ""
        return start + " | ".join(map(str, self.commands))


Term = Literal | Dot | Field | Variable | Function | Chain | Pipeline


@attrs.frozen
class Text:
    text: str


@attrs.frozen
class Block:
    """``if``, ``with`` or ``range``, up to its ``end``."""

    keyword: str
    pipeline: Pipeline
    body: tuple[Node, ...]
    otherwise: tuple[Node, ...]


@attrs.frozen
class Jump:
    """``break`` or ``continue``."""

    keyword: str


Node = Text | Pipeline | Block | Jump  # a pipeline stands for the action `{{ pipeline }}`
