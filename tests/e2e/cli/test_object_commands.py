"""``pyswarm object``, on the socket of an application's node."""

import json
from dataclasses import dataclass, field
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from pyswarm import InvalidArgument, admit
from pyswarm.blocking import Cluster
from pyswarm.cli.commands import pyswarm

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
    assert "renewed" in apply()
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

    assert listed("--prefix", "eu-") == ["eu-b", "EU-a", "eu-c"]
    assert listed("Database", "--limit", "2") == ["EU-a", "eu-b"]
    assert listed("Database", "--prefix", "eu-", "--after", "eu-b") == ["eu-c"]
    assert "need a KIND" in run("ls", "--limit", "2", code=2)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("size_gb: 1}", "size_gb: 101}", "too large"),
        ("size_gb: 1}", "size_gb: 010}", "spec.size_gb: 010 is ambiguous"),
        ("name: billing", "name: Orders", "given twice"),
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
