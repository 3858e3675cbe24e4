"""The constraint language, checked against the answers of a Docker swarm."""

from __future__ import annotations

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.model.objects import Node, NodeDescription
from pyswarm.model.resources import Platform
from pyswarm.model.specs import NodeSpec
from pyswarm.model.states import Role
from pyswarm.scheduler import Constraint

NODE = Node(
    id="abc123",
    spec=NodeSpec(labels={"region": "East", "Tier": "1", "star": "*", "sign": "ſet"}),
    role=Role.MANAGER,
    addr="10.99.0.12",
    description=NodeDescription(
        hostname="Node-3",
        platform=Platform("linux", "x86_64"),
        engine_labels={"storage": "ssd"},
    ),
)


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("node.id==ABC123", True),
        ("node.id!=abc123", False),
        ("NODE.HOSTNAME == node-3", True),
        ("node.hostname!=x y", True),
        ("node.role==manager", True),
        ("node.role==Manager", True),
        ("node.role!=worker", True),
        ("node.role==bogus", False),
        ("node.platform.os==LINUX", True),
        ("node.platform.arch==x86_64", True),
        ("node.platform.arch==amd64", False),
        ("node.labels.region==east", True),
        ("Node.Labels.region==EAST", True),
        ("node.labels.Region==east", False),
        ("node.labels.Region!=east", True),
        ("node.labels.missing!=x", True),
        ("node.labels.missing==x", False),
        ("node.labels.region==e*", False),
        ("node.labels.region!=e*", True),
        ("node.labels.star==*", True),
        ("node.labels.sign==set", True),
        ("node.labels.==x", False),
        ("node.labels.!=x", False),
        ("engine.labels.storage==SSD", True),
        ("engine.labels.storage!=ssd", False),
        ("node.bogus==1", False),
        ("node.bogus!=1", False),
        ("foo==bar", False),
        ("node.ip==10.99.0.12", True),
        ("node.ip==::ffff:10.99.0.12", True),
        ("node.ip!=10.99.0.12", False),
        ("node.ip==10.99.0.12/31", True),
        ("node.ip==10.99.0.13/31", True),
        ("node.ip!=10.99.0.0/24", False),
        ("node.ip!=2001:db8::/32", True),
        ("node.ip==bad", False),
        ("node.ip!=bad", False),
        ("node.ip==10.99.0.0/255.255.255.0", False),
    ],
)
def test_constraints_match_the_expected_nodes(text: str, holds: bool) -> None:
    assert Constraint.parse(text).matches(NODE) is holds


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("node.hostname==x", False),
        ("node.hostname!=x", True),
        ("engine.labels.a!=x", True),
        ("node.platform.os==linux", False),
        ("node.ip!=10.0.0.1", True),
        ("node.ip==10.0.0.0/8", False),
        ("node.ip!=10.0.0.0/8", True),
    ],
)
def test_constraints_handle_a_node_without_a_description(text: str, holds: bool) -> None:
    assert Constraint.parse(text).matches(Node(id="n")) is holds


@pytest.mark.parametrize(
    ("text", "message", "at"),
    [
        ("node.role", "constraint expected one operator from ==, !=", 9),
        ("node.role=manager", "constraint expected one operator from ==, !=", 9),
        ("node.role>manager", "constraint expected one operator from ==, !=", 10),
        ("node.role==", "value '' is invalid", 11),
        ("node.role===manager", "value '=manager' is invalid", 11),
        ("node.id==x!=y", "value 'x!=y' is invalid", 10),
        ("node.labels.x==a,b", "value 'a,b' is invalid", 16),
        ("node.labels.a b==x", "key 'node.labels.a b' is invalid", 13),
        ("==x", "key '' is invalid", 0),
        ("x==1", "key 'x' is invalid", 0),
        ("node.id==a\u00a0b", "value 'a\u00a0b' is invalid", 10),
    ],
)
def test_invalid_constraint_is_rejected_with_its_position(text: str, message: str, at: int) -> None:
    with pytest.raises(InvalidArgument) as caught:
        Constraint.parse(text)
    assert str(caught.value) == message
    assert caught.value.details["at"] == at
    assert caught.value.hint.splitlines()[1:3] == [f"  {text}", f"  {' ' * at}^"]


def test_a_trailing_newline_is_trimmed_not_matched() -> None:
    assert Constraint.parse("node.id==abc123\n").matches(NODE)


def test_str_gives_the_normalized_constraint() -> None:
    assert str(Constraint.parse(" node.id !=  x ")) == "node.id!=x"


FLEET = Node(
    id="f1",
    spec=NodeSpec(
        labels={
            "gpu": "",
            "ram": "64",
            "kernel": "5.10.0-21-amd64",
            "zone": "New York",
            "long": 5000 * "a",
        }
    ),
    addr="10.0.3.7",
    description=NodeDescription(hostname="web-12", engine_labels={"version": "1.2-rc1"}),
)


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("node.labels.zone in (boston, NEW YORK)", True),
        ("node.labels.zone in (boston)", False),
        ("node.labels.zone NOT IN (boston)", True),
        ("node.labels.missing not in (a, b)", True),
        ("node.hostname in (db-*, web-*)", True),
        ("node.hostname in (web-*)", True),
        ("node.hostname not in (*-12)", False),
        ("node.hostname in (eb-*)", False),
        ("node.hostname in (web.12*)", False),
        ("node.hostname in (*e*-1*)", True),
        ("node.hostname in (*1*2*2)", False),
        # Many wildcards must not cause backtracking.
        ("node.labels.long in (*a*a*a*a*a*a*a*b)", False),
        ("node.ip in (10.0.*)", True),
        ("node.hostname==web-* or node.role==manager", False),
        ("node.ip in (10.1.0.0/16, 10.0.3.7)", True),
        ("node.ip not in (10.0.0.0/16)", False),
        ("node.labels.gpu exists", True),
        ("node.labels.GPU exists", False),
        ("node.labels.missing not exists", True),
        ("engine.labels.version exists", True),
        ("node.labels.ram >= 64", True),
        ("node.labels.ram>64", False),
        ("node.labels.ram < 100", True),
        ("node.labels.kernel >= 5.9", True),
        ("node.labels.kernel >= v5.10", True),
        ("node.labels.kernel < 5.10.1", True),
        ("node.labels.kernel > 5.10", False),
        ("node.labels.ram >= 64.0", True),
        ("engine.labels.version < 1.2", True),
        ("engine.labels.version <= 1.1", False),
        ("node.labels.zone < 5", False),
        ("node.labels.missing < 5", False),
        ("node.labels.ram==8 or node.labels.gpu exists", True),
        ("node.labels.ram==8 or node.id==f2 or node.ip==10.0.0.1", False),
        ("node.labels.zone==boston or new york", False),  # "or" is part of the value, as in Swarm
        ("services==cache", True),  # the node's own attributes do not rule it out
    ],
)
def test_extended_operators_match_and_round_trip(text: str, holds: bool) -> None:
    constraint = Constraint.parse(text)
    assert constraint.matches(FLEET) is holds
    assert Constraint.parse(str(constraint)) == constraint


@pytest.mark.parametrize(
    ("text", "at", "advice"),
    [
        ("node.role=manager", 9, "did you mean node.role==manager"),
        ("node.labels.gpu", 15, "did you mean node.labels.gpu exists"),
        ("node.labels.x==a,b", 16, "did you mean node.labels.x in (a,b)"),
        ("node.labels.x in a, b", 17, "did you mean node.labels.x in (a, b)"),
        ("node.lables.x in (a)", 0, "did you mean node.labels.x in (a)"),
        ("node.labels.x in (a,,b)", 20, "a constraint is KEY==VALUE"),
        ("node.labels.ram >= 16g", 19, "did you mean node.labels.ram == 16g"),
        ("node.labels.ram => 16", 16, "did you mean node.labels.ram >= 16"),
        ("node.id==a || node.id==b", 21, "did you mean node.id==a or node.id==b"),
        (
            "node.id!=a and node.id!=b",
            22,
            "pass each constraint separately: 'node.id!=a', 'node.id!=b'",
        ),
        ("services >= 3", 12, "did you mean services == 3"),
        ("node.hostname =~ web-*", 14, "did you mean node.hostname in (web-*)"),
        ("node.labels.x == 'a'", 17, "did you mean node.labels.x == a"),
    ],
)
def test_advice_names_the_nearest_right_form(text: str, at: int, advice: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        Constraint.parse(text)
    assert caught.value.details["at"] == at
    assert caught.value.hint.splitlines()[-1].startswith(advice)


def test_extended_syntax_errors_include_position_and_advice_in_the_message() -> None:
    with pytest.raises(InvalidArgument) as caught:
        Constraint.parse("node.labels.x in [a]")
    assert str(caught.value) == (
        "'in' takes a list in parentheses, at character 18 of 'node.labels.x in [a]': "
        "did you mean node.labels.x in (a)"
    )


def test_thousands_of_digits_are_not_a_version() -> None:
    digits = "9" * 6000
    with pytest.raises(InvalidArgument):
        Constraint.parse(f"node.labels.v >= {digits}")
    node = Node(id="a", spec=NodeSpec(labels={"v": digits}))
    assert not Constraint.parse("node.labels.v >= 1").matches(node)
