"""A failure fits on a screen, and says what is missing, why, and in which order of events."""

import pytest

from pyswarm.testing import placement as p


def message_of(assertion, *arguments, **options):
    with pytest.raises(AssertionError) as caught:
        assertion(*arguments, **options)
    lines = str(caught.value).splitlines()
    assert len(lines) <= 30
    return lines


def large_fleet(size, services=1, **options):
    """The nodes all differ, and only every second one has a disk."""
    nodes = [
        p.node(f"{zone}{i}", cpus=4 + i / 100, labels={"zone": zone, "disk": i % 2})
        for zone in "abc"
        for i in range(size)
    ]
    keys = {"replicas": 3 * size // 2 // services, "reserve_cpu": 3}
    specs = [
        p.service(f"db{i}", constraints=["node.labels.disk==1"], **keys) for i in range(services)
    ]
    return p.fleet(nodes, [*specs, p.service("web", replicas=3 * size)], **options).settled()


def test_a_failure_lists_every_node_that_could_have_taken_the_task():
    lines = message_of(large_fleet(12).assert_survives, any_of="zone")
    assert lines[0] == "after the loss of zone=a, db0 lacks 6 of its tasks"
    candidates = [line.split()[4] for line in lines if line.startswith("  resources: needs 3.0")]
    assert candidates == [f"{zone}{i}" for zone in "bc" for i in range(1, 12, 2)]
    assert "  ready: each of 12 nodes is down (a0, a1, a2, a3, a4 and 7 more)" in lines
    assert lines[-1] == "`pytest -v` shows every node and task."


@pytest.mark.long
@pytest.mark.parametrize("services", [1, 4])
def test_every_kind_of_failure_fits_on_a_screen(services):
    fleet = large_fleet(16, services, strategy="binpack")
    after = fleet.lose(zone="a")
    assert message_of(fleet.assert_survives, "zone")[0].count("lacks") >= min(services, 2)
    message_of(fleet.assert_drains, "zone")
    message_of(
        fleet.assert_rolls_out, *(p.service(f"db{i}", reserve_cpu=9) for i in range(services))
    )
    message_of(p.assert_placed, after, "db0", on={"zone": "b"})
    message_of(p.assert_pending, after, "web")
    message_of(p.assert_spread, after, "web")


def test_a_small_failure_keeps_its_table():
    fleet = p.fleet([p.node("a", cpus=1)], [p.service("web", replicas=2, reserve_cpu=1)])
    assert message_of(p.assert_placed, fleet, "web")[-3:] == str(fleet).splitlines()


def two_losses(*sizes):
    nodes = [p.node(name, cpus=3, labels={"zone": 1}) for name in "ab"]
    services = [p.service(f"s{size}", reserve_cpu=size) for size in sizes]
    return p.fleet([*nodes, p.node("c", cpus=2), p.node("d", cpus=1)], services).settled()


def test_an_order_names_the_event_that_comes_too_late():
    order = "It happens if b is found to be down, then a is found to be down."
    assert message_of(two_losses(2, 1).assert_survives, "zone")[2].endswith(order)


def test_a_failure_says_if_the_nodes_may_be_lost_one_by_one():
    fleet = two_losses(1, 2)
    order = "if they change together, but not if they change one by one, beginning with b."
    assert message_of(fleet.assert_survives, "zone")[2].endswith(order)
    assert message_of(p.assert_placed, fleet.lose(zone=1), "s2")[2].endswith(order)
    assert "timing" not in "".join(message_of(two_losses(3).assert_survives, "zone"))


def test_a_drain_that_lacks_room_says_so_first():
    fleet = p.fleet(p.nodes(2, cpus=4), [p.service("web", replicas=4, reserve_cpu=2)])
    head = "node-1 cannot be emptied: web: the drain of node-1 waits for room on other nodes, "
    assert message_of(fleet.assert_drains)[0].startswith(head)


def test_a_node_with_a_few_bytes_of_memory_is_logged(caplog):
    p.node("large", memory="16g")
    assert not caplog.records
    p.node("small", memory=16)
    assert "name=small" in caplog.text and "16g" in caplog.text
