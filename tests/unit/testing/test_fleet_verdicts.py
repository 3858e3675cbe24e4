"""A placement test says what a swarm would: global services, warnings, and ordinary fleets."""

import itertools
import json
import warnings
from pathlib import Path

import pytest

from pyswarm import InvalidArgument, NotFound, service_spec
from pyswarm.model import IPAMConfig, IPAMOptions, Network, NetworkSpec
from pyswarm.testing import LocalSwarm, placement
from pyswarm.testing.placement import PlacementWarning
from support.mixed_fleets import mixed_fleet

GOLDEN = Path(__file__).parents[2] / "golden" / "api"
MODES = ["replicated", "global", "replicated-job", "global-job"]
ON_EDGE = ["node.labels.edge==yes"]


def edge_nodes(edges):
    return [placement.node(n, cpus=1, labels={"edge": "yes"} if n in edges else {}) for n in "abc"]


def passes(assertion, *arguments, **options):
    try:
        assertion(*arguments, **options)
    except AssertionError:
        return False
    return True


@pytest.mark.parametrize(("edges", "when"), [("", "without any loss"), ("b", "the loss of b")])
def test_a_global_service_does_not_survive_without_a_task(edges, when):
    proxy = placement.service("proxy", mode="global", constraints=ON_EDGE)
    fleet = placement.fleet(edge_nodes(edges), [proxy, placement.service("web")]).settled()
    with pytest.raises(AssertionError, match=f"(?s){when}, proxy lacks 1.*no node"):
        fleet.assert_survives()
    fleet.assert_survives(services="web")
    assert fleet.lose("b").missing == {"proxy": 1}


def test_an_update_that_leaves_a_global_service_no_node_does_not_roll_out():
    fleet = placement.fleet(edge_nodes(""), [placement.service("proxy", mode="global")]).settled()
    moved = placement.service("proxy", mode="global", constraints=ON_EDGE)
    assert not passes(fleet.assert_rolls_out, moved)


@pytest.mark.long
@pytest.mark.parametrize("edges", ["", "a", "ab"])
async def test_assertions_agree_with_the_health_of_a_swarm_after_the_same_loss(edges):
    variants = [{}, {"restart_condition": "none"}, {"reserve_cpu": 2}]
    cases = [{"mode": mode, **more} for mode, more in itertools.product(MODES, variants)]
    cases += [{"sticky": True}, {"replicas": 2, "max_replicas_per_node": 1}]
    cases += [{"replicas": 2, "max_replicas_per_node": 1, "gang": True}]
    specs = [
        service_spec(f"s{index}", image="app", constraints=ON_EDGE, **keywords)
        for index, keywords in enumerate(cases)
    ]
    fleet = placement.fleet(edge_nodes(edges), specs).settled()
    ever_unhealthy = set()
    for lost in "ab":
        after = fleet.lose(lost)
        async with LocalSwarm.from_fleet(after, virtual_time=True, heartbeat_period=5) as swarm:
            await swarm.advance(400)
            problems = (await (await swarm.leader()).health()).problems
        unhealthy = {one.message.partition(":")[0] for one in problems if one.code == "service"}
        ever_unhealthy |= unhealthy
        assert set(after.missing) == unhealthy
        for spec in specs:
            assert passes(placement.assert_placed, after, spec.name) == (spec.name not in unhealthy)
    for spec in specs:
        survives = passes(fleet.assert_survives, services=spec.name)
        assert survives == (spec.name not in ever_unhealthy)


@pytest.mark.parametrize(("source", "keys"), [("data", {"sticky": False}), ("/srv/pg", {})])
def test_a_volume_that_stays_behind_is_a_failure(source, keys):
    db = service_spec("db", image="db", mounts=[f"{source}:/data"], **keys)
    agent = service_spec("agent", image="agent", mounts=["cache:/cache"], mode="global")
    fleet = placement.fleet(edge_nodes(""), [db, agent])
    for assertion in fleet.assert_survives, fleet.assert_drains:
        with pytest.raises(AssertionError, match=f"data in {source} behind"):
            assertion()
        assertion(may_lose_volumes="db")
    fleet.assert_survives(services="agent")


def test_a_bind_mount_that_leaves_no_data_behind_is_no_failure():
    mounts = ["/var/run/docker.sock:/var/run/docker.sock", "/srv/site:/site:ro"]
    fleet = placement.fleet(edge_nodes("a"), [service_spec("proxy", image="proxy", mounts=mounts)])
    fleet.assert_survives()
    for keys in ({"constraints": ON_EDGE}, {"sticky": True}):
        fleet.deploy(service_spec("db", image="db", mounts=["/srv/pg:/d"], **keys)).assert_drains()


def test_the_quorum_can_be_left_out():
    nodes = [placement.node("a", role="manager", cpus=2), placement.node("b", cpus=1)]
    fleet = placement.fleet(nodes, [placement.service("web", reserve_cpu=1)]).settled()
    with pytest.raises(AssertionError, match="quorum=False"):
        fleet.assert_survives()
    fleet.assert_survives(quorum=False)
    assert not passes(fleet.scale("web", 2).assert_survives, quorum=False)


@pytest.mark.parametrize(
    ("rules", "warning"),
    [
        ({"preferences": ["spread=node.labels.zone"]}, "use engine.labels.zone"),
        ({"constraints": ["node.labels.zone!=a"]}, "use engine.labels.zone"),
        ({"max_replicas_per": {"zone": 1}}, "use engine.labels.zone"),
        ({"preferences": ["spread=node.id"]}, "'node.id' is ignored"),
        ({"preferences": ["spread=node.labels.rcak"]}, "lack that label"),
        ({"preferences": ["spread=node.labels.site"]}, "have the value 'x'"),
        ({"preferences": ["spread=engine.labels.zone", "spread=node.labels.rack"]}, None),
    ],
)
@pytest.mark.long
async def test_a_fleet_and_a_swarm_warn_about_rules_without_effect(rules, warning):
    nodes = [
        placement.node(n, role=role, labels={"rack": n, "site": "x"}, engine_labels={"zone": n})
        for n, role in (("a", "manager"), ("b", "worker"))
    ]
    spec, empty = service_spec("web", image="web", **rules), placement.fleet(nodes).settled()
    async with LocalSwarm.from_fleet(empty, virtual_time=True) as swarm:
        expected = (await (await swarm.leader()).services.create(spec)).warnings
    assert [warning in text for text in expected] == ([True] if warning else [])
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", PlacementWarning)
        placement.fleet(nodes, [spec]).settled().scale("web", 2)
        empty.deploy(spec)
    assert tuple(str(one.message) for one in caught) == 2 * expected
    assert {one.filename for one in caught} <= {__file__}


@pytest.mark.long
@pytest.mark.parametrize(("seed", "fullness"), [(9, 0.26), (14, 0.34), (24, 0.5)])
def test_the_drains_of_an_ordinary_fleet_are_proved(seed, fullness):
    mixed_fleet(seed, fullness).assert_drains()


def shared_gpus(**model):
    """Return a fleet in which the other tasks are enough to fill the nodes with GPUs."""
    nodes = [
        placement.node(f"{zone}{i}", cpus=4, labels={"zone": zone}, generic={"gpu": 4 * (i == 4)})
        for zone in "abc"
        for i in range(5)
    ]
    others = [
        placement.service(name, replicas=6, reserve_cpu=1, max_unavailable=1) for name in "xyz"
    ]
    keys = {"replicas": 5, "reserve_cpu": 0.5, "generic": {"gpu": 1}, **model}
    return placement.fleet(nodes, [placement.service("model", **keys), *others])


def test_a_rolling_reboot_whose_tasks_leave_in_sequence_needs_no_search(monkeypatch):
    monkeypatch.setattr("pyswarm.testing.placement.drains.RollingSearch.step", None)
    shared_gpus().assert_drains()


def test_a_priority_allows_a_proof_although_the_other_services_have_budgets():
    shared_gpus(priority=1).assert_survives("zone")


@pytest.mark.parametrize("cause", ["paused", "lower limit", "gang", "zone"])
def test_a_drain_fails_if_a_waiting_task_may_not_simply_return(cause):
    def web(**more):
        return placement.service("web", **{"replicas": 2, "max_replicas_per_node": 1, **more})

    fleet = placement.fleet(placement.nodes(2, "n", labels={"zone": "x"}), [web()]).settled()
    fleet.assert_drains()
    if cause == "paused":
        fleet = fleet.pause(fleet.nodes[0].hostname)
    elif cause == "lower limit":
        fleet = fleet.deploy(web(replicas=4, max_replicas_per_node=2)).deploy(web(replicas=4))
    elif cause == "gang":
        fleet = placement.fleet(fleet.nodes, [web(gang=True)])
    assert not passes(fleet.assert_drains, "zone" if cause == "zone" else "node")


@pytest.mark.long
def test_simulated_drains_count_only_on_request(monkeypatch):
    monkeypatch.setattr("pyswarm.testing.placement.drains.ROLLING_WORK_MAX", 100)
    web = placement.service("web", replicas=6, reserve_cpu=1)
    api = placement.service("api", replicas=3, reserve_cpu=2)
    only_few = lambda node, group: node.active_tasks < 9  # noqa: E731 - no proof covers it
    fleet = placement.fleet(placement.nodes(3, "n", cpus=8), [web, api], filters=[only_few])
    with pytest.raises(AssertionError, match=r"(?s)^unproved.*accept_simulated=True"):
        fleet.assert_drains()
    fleet.assert_drains(accept_simulated=True)
    assert not passes(fleet.scale("web", 16).assert_drains, accept_simulated=True)


@pytest.fixture
def stack(tmp_path):
    (path := tmp_path / "stack.yml").write_text("services: {web: {image: web}}")
    return path


@pytest.fixture
def inspected(tmp_path):
    """Save a recorded answer of Docker as its ``inspect`` commands print it."""

    def save(name):
        body = json.loads((GOLDEN / f"{name}.json").read_text())["response"]
        path = tmp_path / f"{name}.json"
        path.write_text(json.dumps(body if isinstance(body, list) else [body], indent=4))
        return path

    return save


def test_two_stacks_keep_their_services_of_the_same_name(stack, inspected):
    fleet = placement.load(nodes=inspected("nodes"), stacks={"shop": stack, "blog": [stack]})
    assert [spec.name for spec in fleet.services] == ["shop_web", "blog_web"]
    placement.assert_placed(fleet, "blog_web")


@pytest.mark.parametrize("name", ["mysql", "wordpress", "glob", "rjob", "full3_running"])
def test_the_output_of_docker_service_inspect_is_loaded(name, inspected):
    saved = inspected(f"service_{name}")
    fleet = placement.load(nodes=inspected("nodes"), services=[saved, saved])
    (spec,) = fleet.services
    placement.assert_placed(fleet, spec.name)


def test_a_file_in_the_wrong_argument_names_the_right_one(stack, inspected):
    files = {"stack": stack, "nodes": inspected("nodes"), "services": inspected("services")}
    for keyword, path in files.items():
        with pytest.raises(InvalidArgument, match=f"pass it as {keyword}="):
            placement.load(path)
    with pytest.raises(InvalidArgument, match="not the output of docker service inspect"):
        placement.load(services=files["nodes"])


def test_a_fleet_without_nodes_passes_no_assertion(stack):
    with pytest.raises(InvalidArgument, match="pass nodes="):
        placement.load(stack=stack).assert_drains()


@pytest.mark.parametrize("keywords", [{"stack": {"a": "b"}}, {"stacks": {"a": "b"}, "name": "c"}])
def test_load_explains_a_confusion_of_stack_and_stacks(keywords):
    with pytest.raises(InvalidArgument, match="stack="):
        placement.load(**keywords)


def test_plugins_need_the_name_of_a_stack(stack, inspected):
    seen = set()
    options = {"nodes": inspected("nodes"), "stack": stack}
    options["filters"] = [lambda node, group: not seen.add(group.service_name)]
    with pytest.raises(InvalidArgument, match="name="):
        placement.load(**options)
    placement.load(name="shop", **options)
    assert seen == {"shop_web"}


def test_a_node_without_the_label_can_be_lost():
    nodes = [placement.node("boss", role="manager"), *placement.nodes(2, labels={"zone": "a"})]
    with pytest.raises(AssertionError, match=r"loss of boss \(which has no zone\)"):
        placement.fleet(nodes, [placement.service("web")]).assert_survives("zone")


def test_a_service_may_lack_as_many_tasks_as_are_allowed():
    db = service_spec("db", image="db", replicas=3, mounts=["data:/data"])
    fleet = placement.fleet(
        placement.nodes(3, cpus=2), [db, placement.service("web", reserve_cpu=2)]
    )
    assert not passes(fleet.assert_survives)
    fleet.assert_survives(allow_missing={"db": 1})
    with pytest.raises(AssertionError, match="db lacks 2"):
        fleet.assert_survives(count=2, allow_missing={"db": 1})
    with pytest.raises(AssertionError, match=r"node-1, web lacks 1 of its tasks\n"):
        fleet.scale("web", 3).assert_survives(allow_missing={"db": 1})
    for wrong in {"db": -1}, {"dB": 1}, ["db"]:
        with pytest.raises((InvalidArgument, NotFound)):
            fleet.assert_survives(allow_missing=wrong)


@pytest.mark.parametrize(("label", "placed"), [("licence", 3), ("licence=cfd", 4)])
def test_a_filter_counts_the_tasks_of_all_services_with_a_label(label, placed):
    def has_seat(node, group):
        is_free = group.service_labels["licence"] != "cfd" and "=" in label
        return is_free or len(group.cluster.tasks_with_label(label, stopping=True)) < 3

    services = [
        placement.service(name, replicas=replicas, labels={"licence": licence})
        for name, replicas, licence in [("a", 1, "cad"), ("b", 2, "cfd"), ("c", 2, "cfd")]
    ]
    fleet = placement.fleet(placement.nodes(2), services, filters=[has_seat])
    assert sum(fleet.missing.values()) == 5 - placed


def test_a_service_that_may_use_only_one_zone_is_not_spread_over_zones():
    nodes = [placement.node(zone, labels={"zone": zone, "ssd": int(zone == "a")}) for zone in "abc"]
    web = placement.service("web", replicas=2, constraints=["node.labels.ssd==1"])
    with pytest.raises(AssertionError, match="it may use only a"):
        placement.assert_spread(placement.fleet(nodes, [web]), "web", over="zone")
    last_zone = placement.fleet(nodes, [web]).lose("b", "c")
    placement.assert_spread(last_zone, "web", over="zone")


def test_a_doubt_and_a_capacity_name_the_network_that_limits_them(monkeypatch):
    monkeypatch.setattr("pyswarm.testing.placement.timing.WORK_MAX", 0)
    nodes = [placement.node(f"n{n}", cpus=64, labels={"zone": n % 3}) for n in range(30)]
    network = Network(
        "back", NetworkSpec(name="back", ipam=IPAMOptions(configs=(IPAMConfig("10.9.0.0/24"),)))
    )
    web = service_spec("web", image="web", replicas=100, reserve_cpu=0.5, networks=["back"])
    fleet = placement.fleet(nodes, [web], networks=[network])
    with pytest.raises(AssertionError, match=r"(?s)^unproved.*network back may run out"):
        fleet.assert_survives("zone")
    capacity = fleet.capacity("web")
    assert 200 < capacity < 254 and "back" in repr(capacity) and f"{capacity}".isdecimal()
    assert (
        "insufficient resources"
        in placement.fleet(nodes[:1], [placement.service("big", reserve_cpu=32)])
        .capacity("big")
        .limited_by
    )
