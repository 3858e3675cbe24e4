"""``pyswarm object``, on the socket of an application's node."""

import json
from base64 import b85encode
from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from math import inf
from typing import Any, Literal
from zoneinfo import ZoneInfo

import pydantic
import pytest
from click.testing import CliRunner

from pyswarm import InvalidArgument, admit
from pyswarm.blocking import Cluster
from pyswarm.cli.commands import pyswarm
from support.held_objects import Mailbox

FILE = """\
kind: Database
name: orders
labels: {team: shop}
spec: {size_gb: 10, version: "16", zones: [a, b]}
---
- {kind: Database, name: billing, spec: {size_gb: 1}}
"""


@dataclass
class Database:
    size_gb: int
    version: str = ""
    zones: list[str] = field(default_factory=list)


def at_most_100(spec: Database, request) -> None:
    if spec.size_gb > 100:
        raise InvalidArgument("too large")


@pytest.fixture
def cluster(tmp_path):
    options = {"shared": True, "admission": [admit(Database, at_most_100)]}
    with Cluster.open_or_init(tmp_path / "state", **options) as made:
        yield made


@pytest.fixture
def run(cluster, tmp_path):
    def command(*words, input=None, code=0):
        line = ["--on", str(tmp_path / "state"), "object", *words]
        result = CliRunner().invoke(pyswarm, line, input=input)
        assert result.exit_code == code, result.output
        return result.output

    return command


def test_objects_are_applied_printed_edited_and_removed(cluster, run):
    databases = cluster.objects(Database)
    assert run("apply", "-f", "-", input=FILE.encode("utf-16")).count(": created") == 2
    assert databases.get("orders").spec == Database(10, "16", ["a", "b"])
    printed = json.loads(run("get", "Database", "orders"))
    assert "unchanged" in run("apply", "-f", "-", input=json.dumps(printed))
    printed["spec"]["size_gb"] = 20
    del printed["labels"]
    assert "updated" in run("apply", "-f", "-", input=json.dumps(printed))
    orders = databases.get("orders")
    assert (orders.spec.size_gb, orders.labels) == (20, {"team": "shop"})
    assert "control-socket on" in run("ls")
    run("rm", "Database", "orders", "billing")
    assert databases.list() == []


def test_a_file_sets_renews_and_ends_a_ttl(cluster, run):
    def apply(ttl="", code=0):
        text = f"kind: Database\nname: orders\nspec: {{size_gb: 1}}\n{ttl}"
        return run("apply", "-f", "-", input=text, code=code)

    assert "created" in apply("ttl: 1h")
    printed = json.loads(run("get", "Database", "orders"))
    assert (printed["ttl"], "EXPIRES" in run("ls")) == (3600, True)
    assert "would create a permanent object" in apply(code=1)
    assert "renewed" in apply("ttl: 1h")
    assert cluster.objects(Database).get("orders").expires_at > printed["expires_at"]
    run("rm", "Database", "orders")
    run("apply", "-f", "-", input=json.dumps(printed))
    assert json.loads(run("get", "Database", "orders"))["ttl"] == 3600
    for invalid in "0", "soon", "[1]", "true":
        assert ":4" in apply(f"ttl: {invalid}", code=1)
    assert "updated" in apply("ttl: never")
    assert "unchanged" in apply("ttl: never")
    assert cluster.objects(Database).get("orders").expires_at is None


def test_a_list_is_filtered_and_paged(cluster, run):
    for name in "eu-b", "us", "EU-a", "eu-c":
        cluster.objects(Database).create(name, Database(1))

    def listed(*words):
        return run("ls", "--format", "{{.Name}}", *words).split()

    assert listed("--prefix", "eu-") == ["eu-b", "eu-c"]
    assert listed("Database", "--limit", "2") == ["EU-a", "eu-b"]
    assert listed("Database", "--prefix", "eu-", "--after", "eu-b") == ["eu-c"]
    for labels in ("-l", "team="), ("-l", "team=", "-l", "a"):
        assert "has no value" in run("ls", *labels, code=1)
    assert "need a KIND" in run("ls", "--limit", "2", code=2)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("size_gb: 1}", "size_gb: 101}", "too large"),
        ("size_gb: 1}", "size_gb: 010}", "spec.size_gb: 010 is ambiguous"),
        ("name: billing", "name: orders", "given twice"),
        ("name: billing, ", "", "has no name"),
        ("labels:", "label:", "did you mean 'labels'"),
        ("{size_gb: 1}", "[1]", "not a mapping"),
    ],
)
def test_a_file_with_one_bad_object_changes_nothing(cluster, run, old, new, message):
    assert message in run("apply", "-f", "-", input=FILE.replace(old, new), code=1)
    assert cluster.objects(Database).list() == []


def test_only_a_write_of_the_spec_or_labels_counts_as_an_update():
    with Cluster.init() as cluster:
        orders = cluster.objects(Database).create("orders", Database(1))
        assert (orders.updated_at, orders.updated_by.via) == (orders.created_at, "python")
        orders.update(labels={"team": "shop"})
        updated_at = orders.updated_at
        with cluster.controller(Database, lambda db, cluster: {"ok": True}):
            for change in cluster.objects(Database).watch():
                if change.status:
                    break
        assert change.updated_at == updated_at > orders.created_at
        assert change.updated_by.node_id == cluster.node_id


def test_the_commands_follow_a_kinds_rule_for_names_and_its_deadlines(cluster, run):
    def apply(name, **fields):
        document = {"kind": "Key", "name": name, "spec": {}} | fields
        return run("apply", "-f", "-", input=json.dumps(document))

    end = round(cluster.now()) + 900
    apply("aB", case_sensitive=True, expires_at=datetime.fromtimestamp(end, UTC).isoformat())
    assert "created" in apply("Ab", ttl=900, labels={"team": "shop"})
    assert "\x1b" not in apply("ab\x1b ") + run("ls")
    printed = json.loads(run("get", "Key", "aB"))
    assert printed["expires_at"] == end and "unchanged" in apply(**printed)
    assert "renewed" in run("renew", "Key", "Ab", "--ttl", "1h")
    assert "aB" not in run("ls", "Key", "-l", "team in (shop)")
    run("rm", "Key", "--prefix", "", code=2)
    run("rm", "Key", "ab", code=1)
    run("rm", "Key", "aB")
    assert "removed 1 object" in run("rm", "Key", "--prefix", "a", "-l", "!team")
    assert "Ab" in run("ls")


def test_a_list_tells_apart_names_that_differ_in_white_space(run):
    names = ["a b", "a\tb", "a b "]
    objects = [{"kind": "Key", "name": name, "spec": {}, "case_sensitive": True} for name in names]
    run("apply", "-f", "-", input=json.dumps(objects))
    cells = [line.split("  ")[1].strip() for line in run("ls").splitlines()[1:]]
    assert sorted(cells) == ["'a b '", r"'a\tb'", "a b"]
    assert {row["name"] for row in json.loads(run("ls", "--json"))} == set(names)


def test_repeated_labels_are_neither_dropped_nor_misread(cluster, run):
    cluster.objects(Database).create("orders", Database(1), labels={"team": "a b", "tier": "1"})
    for label in "", "team=a b":
        assert "cannot be combined" in run("rm", "Database", "-l", label, "-l", "tier=1", code=2)
    assert "orders" in run("ls", "-l", "team=a b")
    assert "removed 1" in run("rm", "Database", "-l", "team", "-l", "tier in (1,2)")


NINE = datetime(2027, 3, 22, 9, tzinfo=ZoneInfo("Europe/Berlin"))


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"


@dataclass
class Disk:
    size: int = 0


@dataclass
class Tape:
    length: int = 0


@dataclass
class Report:
    value: Any = None
    due: date | str = ""
    pet: Cat | Dog | None = None
    medium: Disk | Tape | None = None


def edited(cluster, run, before, **fields):
    """Return the spec after an edit of these fields, and the command's output."""
    cluster.objects(Report).apply("weekly", before)
    printed = json.loads(run("get", "Report", "weekly"))
    printed["spec"] |= fields
    output = run("apply", "-f", "-", input=json.dumps(printed, ensure_ascii=False))
    return cluster.objects(Report).get("weekly").spec, output


def test_an_edited_value_keeps_its_type_if_that_still_fits(cluster, run):
    text, day = NINE.isoformat(), NINE.date()
    for name, before, written, after in [
        ("value", NINE, "2027-03-22T10:00:00+01:00", NINE.replace(hour=10)),
        ("value", NINE, "2027-03-22T10:00:00", datetime(2027, 3, 22, 10)),
        ("value", NINE, [text], [text]),
        ("value", b"ab", "two words", "two words"),
        ("value", [b"ab", b"cd"], ["two words", "VPX"], ["two words", b"ab"]),
        ("value", {"a": NINE}, {"b": text}, {"b": NINE}),
        ("value", {"a": NINE, "b": text}, {"b": text}, {"b": text}),
        ("value", [day, str(day)], ["now", str(day)], ["now", str(day)]),
        ("value", OrderedDict(c=1, b=2), {"a": 3, "b": 2, "c": 1}, OrderedDict(c=1, b=2, a=3)),
        ("value", OrderedDict(c=1), {}, OrderedDict()),
        ("due", day, "2027-03-23", day.replace(day=23)),
        ("due", day, "tomorrow", "tomorrow"),
        ("pet", Cat(), {"kind": "dog"}, Dog()),
        ("medium", Disk(1), {"length": 2}, Tape(2)),
        ("medium", Tape(1), {}, Tape()),
    ]:
        spec, _ = edited(cluster, run, Report(**{name: before}), **{name: written})
        assert repr(getattr(spec, name)) == repr(after)


@pytest.mark.parametrize("kind", [bytes, bytearray])
def test_edited_bytes_stay_bytes_with_a_warning_that_says_how_to_store_text(cluster, run, kind):
    key = kind(b"\0\xffnew key")
    spec, output = edited(cluster, run, Report(kind(b"old")), value=b85encode(key).decode())
    assert repr(spec.value) == repr(key)
    assert "spec.value is read as bytes in Base85" in output
    assert "Base85" not in edited(cluster, run, Report(key), due="later")[1]

    printed = json.loads(run("get", "Report", "weekly"))
    printed["spec"]["value"] = "hello"
    del printed["types"]["fields"]["value"]["type"]
    assert "Base85" not in run("apply", "-f", "-", input=json.dumps(printed))
    assert cluster.objects(Report).get("weekly").spec.value == "hello"


def test_an_edit_that_drops_a_type_for_its_spelling_gets_a_warning(cluster, run):
    spec, output = edited(cluster, run, Report(NINE), value="2027-03-22")
    assert spec.value == "2027-03-22" and "spec.value is stored as plain JSON" in output
    for value in ("later", "2027-03-22T10:00:00"):
        assert "plain JSON" not in edited(cluster, run, Report(NINE), value=value)[1]


def test_an_edit_keeps_the_json_that_yaml_would_change(cluster, run):
    value = {"k" * 2000: [inf, float("nan"), 10**70, "a\x85b\u2028", "NaN"], "at": NINE}
    spec, _ = edited(cluster, run, Report(value), due="later")
    assert repr(sorted(spec.value.items())) == repr(sorted(value.items()))


def test_a_list_whose_items_cannot_be_matched_is_reported(cluster, run):
    _, output = edited(cluster, run, Report([NINE]), value=["2027-01-01T00:00:00+01:00", "more"])
    assert "items of spec.value are stored as plain JSON" in output


def test_a_spec_that_is_no_mapping_is_exported_and_imported(cluster, run):
    ports = cluster.objects(pydantic.RootModel[list[int]], kind="Ports")
    ports.create("web", pydantic.RootModel[list[int]]([80]))
    exported = run("ls", "--json")
    run("rm", "Ports", "web")
    run("apply", "-f", "-", input=exported)
    assert ports.get("web").spec.root == [80]


def test_an_import_skips_and_lists_what_was_held_or_being_removed(cluster, run):
    databases = cluster.objects(Database)
    with databases.hold("held", Database(1)):
        exported = run("ls", "--json")
        assert "held: unchanged" in run("apply", "-f", "-", input=exported)
    ending = {"kind": "Database", "name": "old", "spec": {"size_gb": 1}, "pending_delete": True}
    assert "held: skipped" in run("apply", "-f", "-", input=exported)
    assert "old: skipped" in run("apply", "-f", "-", input=json.dumps(ending))
    assert databases.list() == []
    with databases.hold("held", Database(2)):
        assert "held: skipped" in run("apply", "-f", "-", input=exported)


def test_commands_need_the_stored_spelling_and_an_import_keeps_the_rule(cluster, run):
    cluster.objects(Mailbox).create("Ab", Mailbox(), ttl=60)
    for command in "get", "renew", "rm":
        assert "not found" in run(command, "Mailbox", "ab", code=1)
    exported = run("ls", "--json")
    assert "ignores letter case" in run(
        "apply", "-f", "-", input=exported.replace('"Ab"', '"ab"'), code=1
    )
    run("apply", "-f", "-", input=exported.replace('"Mailbox"', '"Copy"'))
    assert cluster.objects(Mailbox, kind="Copy").get("AB").name == "Ab"
    cluster.objects(Database).create("ab", Database(1))
    assert "created" in run(
        "apply",
        "-f",
        "-",
        input=exported.replace('"Mailbox"', '"Database"').replace('"size"', '"size_gb"'),
    )


def test_a_misspelt_kind_is_reported(cluster, run):
    assert "no object has the kind 'Database'; the swarm has no" in run("ls", "Database")
    cluster.objects(Database).create("orders", Database(1))
    assert "Warning" not in run("ls", "Database", "--prefix", "none")
    assert "Warning" not in run("apply", "-f", "-", input="{kind: Flag, name: a, spec: {}}")
    assert "no object has the kind 'Tenant'" in run("ls", "Tenant")
    for output in (
        run("ls", "database", "--json"),
        run("get", "Databse", "orders", code=1),
        run("rm", "Databases", "--prefix", "o"),
        run("apply", "-f", "-", input="{kind: Databas, name: a, spec: {}}"),
    ):
        assert "did you mean 'Database'" in output
