"""The subnet between a host and its tasks stays clear of real networks."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from pyswarm import Cluster
from pyswarm._io.dataplane.overlay.gateway_subnet import (
    POOL_VARIABLE,
    configured_pools,
    free_subnet,
)
from pyswarm.errors import InvalidArgument


@pytest.mark.parametrize(
    ("setting", "used", "expected"),
    [
        ("", "172.31.16.0/20", "172.20.0.0/14"),
        ("", "0.0.0.0/1 128.0.0.0/1", "172.20.0.0/14"),
        ("", "172.20.1.0/24 172.21.0.2/32 172.22.0.0/16", "172.23.0.0/16"),
        ("", "172.20.0.0/14", "172.24.0.0/14"),
        ("10.200.0.0/19", "10.200.0.0/24", "10.200.16.0/20"),
        ("10.200.0.0/20, 10.210.0.0/20", "10.200.0.0/24", "10.210.0.0/20"),
    ],
)
def test_the_subnet_avoids_networks_in_use(setting: str, used: str, expected: str) -> None:
    pools, routes = configured_pools({POOL_VARIABLE: setting}), list(map(IPv4Network, used.split()))
    for seed in range(0, 256, 5):
        assert free_subnet(pools, routes, seed).subnet_of(IPv4Network(expected))


def test_the_error_for_full_pools_names_the_setting() -> None:
    with pytest.raises(OSError, match=POOL_VARIABLE):
        free_subnet(configured_pools({}), [IPv4Network("172.16.0.0/12")], 0)


@pytest.mark.parametrize("setting", ["x", "10.0.0.0/24", "fd00::/16", "10.0.0.0/16,"])
async def test_an_invalid_pool_stops_the_start(
    setting: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(POOL_VARIABLE, setting)
    with pytest.raises(InvalidArgument, match=POOL_VARIABLE):
        async with Cluster.init():
            pass
