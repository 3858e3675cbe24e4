"""Which tasks a plan creates, and how it counts and draws them."""

import re

import pytest

from pyswarm import InvalidArgument, NotFound, plan
from pyswarm.model import (
    Placement,
    ReplicatedJob,
    Service,
    ServiceSpec,
    TaskSpec,
    TaskState,
    replace,
)
from pyswarm.scheduler import Weighted, parse_plan, pending_task, picture
from pyswarm.testing.placement import node, service

NODES = [
    node("a", cpus=2, labels={"all": "1", "host": "a", "zone": "x"}, role="manager"),
    node("b", labels={"all": "1", "host": "b", "zone": "x"}, availability="pause"),
    node("c", labels={"all": "1", "host": "c"}, state="down"),
]
RUNNING = {"node_id": "a", "state": TaskState.RUNNING}


@pytest.mark.parametrize(
    ("fields", "assigned", "lost"),
    [
        ({}, 1, 0),
        (RUNNING, 0, 0),
        (RUNNING | {"desired_state": TaskState.COMPLETE}, 0, 0),
        (RUNNING | {"desired_state": TaskState.SHUTDOWN}, 1, 0),
        (RUNNING | {"node_id": "gone"}, 1, 1),
        ({"node_id": "gone", "state": TaskState.FAILED}, 1, 0),
    ],
)
def test_only_live_tasks_count_as_replicas_or_as_lost(fields, assigned, lost):
    task = replace(pending_task(service("web")), **fields)
    made = plan(NODES, [Service("web", service("web"))], existing=[task])
    assert (len(made.assignments), len(made.lost_counts())) == (assigned, lost)
    assert made.sample("web").service_id == "web" and made.sample("other") is None


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({}, "d"),
        ({"tolerations": ["gpu"]}, "de"),
        ({"constraints": ["node.id!=d"]}, ""),
        ({"constraints": ["services==db"]}, ""),
    ],
)
def test_a_global_service_gets_tasks_only_on_eligible_nodes_without_one(keys, expected):
    spec = service("web", mode="global", **keys)
    made = plan(
        [*NODES, node("d"), node("e", taints=["gpu"])],
        [spec],
        existing=[replace(pending_task(spec, 0), **RUNNING)],
    )
    assert ("".join(one.node for one in made.assignments), made.pending) == (expected, ())


def test_tasks_are_counted_by_a_label_or_a_property():
    made = plan(NODES, [service("web", replicas=2)])
    assert made.by_label("web", "zone") == {"x": 2, "": 0}
    assert made.by_label("web", "node.role") == {"manager": 2, "worker": 0}
    with pytest.raises(NotFound, match="'zone'"):
        made.by_label("web", "zoen")


def test_nodes_with_the_same_hostname_are_named_by_their_ids():
    assert plan([node("a", id="1"), node("a", id="2"), node("b", id="3")], []).nodes == (
        "1",
        "2",
        "b",
    )


@pytest.mark.parametrize(
    ("spread", "by", "headings"),
    [
        ("node.labels.missing", None, "no zone,c,zone=x,a,b"),
        ("engine.labels.host", None, "no zone,c,zone=x,a,b"),
        ("node.labels.all", None, "all=1,a,b,c"),
        ("node.labels.all", "", "nodes,a,b,c"),
    ],
)
def test_a_picture_groups_the_nodes_by_the_most_useful_label(spread, by, headings):
    html = plan(NODES, [service("web", preferences=[f"spread={spread}"])]).picture(by).html
    assert ",".join(re.findall("<b>(.*?)</b>", html)) == headings
    assert "more node" not in html and "waiting" not in html


def test_a_picture_shows_load_states_and_pending_tasks(monkeypatch):
    monkeypatch.setattr(picture, "CARDS_MAX", 3)
    stopping = replace(pending_task(service("old")), **RUNNING, desired_state=TaskState.SHUTDOWN)
    html = (
        plan([*NODES, node("d")], [service("web", replicas=3, reserve_cpu=1)], existing=[stopping])
        .picture()
        .html
    )
    for part in (
        "2 of 2 CPUs",
        "web &times; 2",
        "(pause)",
        "(down)",
        "1 more node",
        "insufficient",
    ):
        assert part in html
    assert "(active)" not in html and "old &times;" not in html


@pytest.mark.parametrize(
    "call",
    [
        lambda: node("a", plugins=["Disk/nfs"]),
        lambda: node("a", plugins=["Volume/"]),
        lambda: node("a", generic={"gpu": []}),
        lambda: node("a", graceful=True),
        lambda: service("web", preferences=["spread=zone"]),
        lambda: service("web", affinities={"services==db": 1}),
        lambda: service("web", constraints=["services exists"]),
        lambda: service("web", constraints=["node.id exists now"]),
        lambda: service("web", constraints=["node.id in (ab"]),
        lambda: service("web", constraints=["node.id in (a(b)"]),
        lambda: service("web", constraints=["node.id in (a)b)"]),
        lambda: parse_plan({"nodes": [{"name": "a", "id": id} for id in "12"]}),
        lambda: plan([], [Service(id, service("web")) for id in "12"]),
        lambda: plan([], [Service("1", service(name)) for name in "ab"]),
        lambda: plan(["a"], []),
        lambda: plan([], [ServiceSpec("web", TaskSpec(placement=Placement(("zone=a",))))]),
        lambda: plan([], ["web"]),
        lambda: plan([], [], existing=["web.1"]),
        lambda: Weighted(),
        lambda: Weighted(("spread", "1")),
        lambda: Weighted(("spread", float("inf"))),
    ],
)
def test_malformed_input_is_rejected(call):
    with pytest.raises(InvalidArgument):
        call()


def test_a_graceful_drain_of_existing_tasks_is_not_planned_as_an_immediate_one():
    document = {"nodes": [{"name": "a", "availability": "drain", "graceful": True}]}
    assert parse_plan(document).run().nodes == ("a",)
    with pytest.raises(InvalidArgument, match="graceful"):
        parse_plan(document | {"existing": [{"service": "web", "node": "a"}]}).run()


@pytest.mark.parametrize(("keys", "pending"), [({}, 1), ({"ports": ["81:81@host"]}, 0)])
def test_an_existing_task_has_the_ports_of_its_service_unless_it_lists_others(keys, pending):
    document = {
        "nodes": [{"name": "a"}],
        "services": [{"name": "web", "replicas": 2, "ports": ["80:80@host"]}],
        "existing": [{"service": "web", "node": "a", **keys}],
    }
    assert len(parse_plan(document).run().pending) == pending


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("10.0.0.1:2377", "10.0.0.1"),
        ("10.0.0.1/24", "10.0.0.1"),
        ("fd00::1:2", "fd00::1:2"),
        ("host", "host"),
    ],
)
def test_a_port_or_prefix_is_dropped_from_a_nodes_address(text, address):
    assert node("a", addr=text).addr == address


def test_tasks_are_counted_by_an_engine_label():
    nodes = [node("a", engine_labels={"os": "x"}), replace(node("b"), description=None)]
    assert plan(nodes, [service("web")]).by_label("web", "engine.labels.os") == {"x": 1, "": 0}


@pytest.mark.parametrize(
    ("mode", "count"), [(ReplicatedJob(2), 2), (ReplicatedJob(2, 5), 2), (ReplicatedJob(5, 3), 3)]
)
def test_a_job_has_as_many_tasks_as_may_run_at_once(mode, count):
    assert len(plan(NODES, [ServiceSpec("job", TaskSpec(), mode=mode)]).assignments) == count


def test_a_job_without_a_concurrency_limit_is_planned_whole():
    spec = replace(service("job"), mode=ReplicatedJob(max_concurrent=0, total_completions=3))
    assert len(plan([node("a")], [spec]).assignments) == 3
