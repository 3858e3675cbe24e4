"""A network whose size nobody has chosen has enough addresses to replace lost tasks."""

import pytest

from pyswarm.ipam import AddressPool
from pyswarm.model import IPAMOptions
from pyswarm.model.encoding.format_gates import LARGE_SUBNETS_FORMAT
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.settings.loopback import loopback_of
from pyswarm.testing import LocalSwarm, placement
from support.format_versions import found_swarms_in


async def first_subnet(swarm_options, **keywords):
    async with LocalSwarm(1, 0, virtual_time=True, seed=1, **swarm_options) as swarm:
        (subnet,) = (await (await swarm.leader()).networks.create("net", **keywords)).subnets
    return subnet


def test_a_stack_of_200_tasks_survives_the_loss_of_one_node_in_three(tmp_path):
    (tmp_path / "stack.yml").write_text("services: {api: {image: api, deploy: {replicas: 200}}}")
    (tmp_path / "nodes.yml").write_text("nodes: [{name: a}, {name: b}, {name: c}]")
    placement.load(stack=tmp_path / "stack.yml", nodes=tmp_path / "nodes.yml").assert_survives()


@pytest.mark.parametrize(
    ("swarm_options", "keywords", "subnet"),
    [
        ({}, {}, "10.255.224.0/20"),
        ({}, {"ipam": IPAMOptions("default"), "labels": {NAMESPACE: "shop"}}, "10.255.224.0/20"),
        ({}, {"ipam": IPAMOptions("default")}, "10.0.0.0/24"),  # as from `docker network create`
        ({}, {"subnet": "10.0.9.0/24"}, "10.0.9.0/24"),
        ({"subnet_size": 26}, {}, "10.0.0.0/26"),
        ({"default_addr_pools": ["10.10.0.0/16"]}, {}, "10.10.0.0/24"),
    ],
)
async def test_only_a_network_without_a_chosen_size_is_large(swarm_options, keywords, subnet):
    assert await first_subnet(swarm_options, **keywords) == subnet


async def test_networks_keep_their_former_size_until_the_move_to_the_new_format(monkeypatch):
    found_swarms_in(monkeypatch, LARGE_SUBNETS_FORMAT - 1)
    assert await first_subnet({}) == "10.0.0.0/24"


def test_a_large_subnet_avoids_leases_and_the_subnets_of_nodes():
    pool = AddressPool()
    pool.allocate("10.255.225.0/24")
    assert pool._allocate_large([]) == "10.255.208.0/20"
    assert pool._allocate_large(["10.255.0.0/16", "10.254.248.0/24"]) == "10.254.224.0/20"


async def test_large_networks_have_distinct_loopback_addresses_and_small_ones_follow_them():
    async with LocalSwarm(1, 0, virtual_time=True, seed=1) as swarm:
        networks = (await swarm.leader()).networks
        await networks.create("most", subnet="10.224.0.0/12")
        made = [(await networks.create(f"net-{number}")).value for number in range(256)]
    *large, small = made
    assert len({loopback_of(one, one.ipam[0].gateway) for one in large}) == 255
    assert small.ipam[0].subnet == "10.0.0.0/24"
