"""Chooses the subnet between a host and its tasks. The subnet must be unused, because it would hide
any real network that it overlaps."""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Network

from pyswarm.errors import InvalidArgument
from pyswarm.model.settings.node_addresses import SITE_PREFIX

PREFIX = 20
POOL_VARIABLE = "PYSWARM_GATEWAY_POOL"
POOLS = tuple(map(IPv4Network, ("172.20.0.0/14", "172.24.0.0/14", "172.16.0.0/12")))
"""The default pools, in order of preference. The middle of 172.16.0.0/12 comes first, because
container engines allocate from its low end and cloud networks use its high end."""

CATCH_ALL_PREFIX = 8  # wider routes, such as a VPN's 0.0.0.0/1, stand for the default route


def configured_pools(environment: Mapping[str, str]) -> tuple[IPv4Network, ...]:
    """Return the ranges to choose from, in order. Raises ``InvalidArgument``."""
    text = environment.get(POOL_VARIABLE, "").strip()
    if not text:
        return POOLS
    try:
        pools = tuple(IPv4Network(part.strip()) for part in text.split(","))
    except ValueError:
        pools = ()
    if not pools or not all(CATCH_ALL_PREFIX <= pool.prefixlen <= PREFIX for pool in pools):
        raise InvalidArgument(
            f"{POOL_VARIABLE} must list IPv4 ranges from /{CATCH_ALL_PREFIX} to /{PREFIX}, not "
            f"{text!r}",
            hint="separate ranges with commas, as in 10.200.0.0/16,10.210.0.0/20",
        )
    return pools


def free_subnet(
    pools: Sequence[IPv4Network], used: Iterable[IPv4Network], seed: int
) -> IPv4Network:
    """Return a subnet of the first pool that has space, if possible outside the /16 of each network
    in ``used``. ``seed`` keeps apart the nodes that start on one host at the same time.

    Raises ``OSError`` if every subnet overlaps ``used``.
    """
    specific = [network for network in used if network.prefixlen >= CATCH_ALL_PREFIX]
    sites = [
        network.supernet(new_prefix=min(network.prefixlen, SITE_PREFIX)) for network in specific
    ]
    for avoided in (sites, specific):
        for pool in pools:
            blocks = list(pool.subnets(new_prefix=PREFIX))
            first = seed % len(blocks)
            for block in blocks[first:] + blocks[:first]:
                if not any(block.overlaps(network) for network in avoided):
                    return block
    raise OSError(
        f"no /{PREFIX} is free in {', '.join(map(str, pools))} for the link between this host and "
        f"its tasks; set {POOL_VARIABLE} to an unused range"
    )
