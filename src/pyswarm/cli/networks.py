"""``pyswarm network``: creates, lists, inspects and removes the swarm's networks."""

from __future__ import annotations

from ipaddress import ip_network
from typing import Any

import click

from pyswarm.cli.address import ON, connected
from pyswarm.cli.completion import names_of
from pyswarm.cli.names import for_each_name, remove_command
from pyswarm.cli.options import (
    CONNECTING,
    INSPECTING,
    QUIET_LIST,
    READING,
    AliasGroup,
    filter_option,
    list_matching,
    pairs,
)
from pyswarm.cli.output import print_inspected, print_result, print_rows, print_warning
from pyswarm.model import IPAMConfig, IPAMOptions, Network

NAMES = click.argument(
    "names", metavar="NETWORK...", nargs=-1, required=True, shell_complete=names_of("networks")
)


@click.group(cls=AliasGroup)
@ON
def network() -> None:
    """Create, list, inspect and remove the swarm's networks."""


@network.command()
@click.argument("name")
@click.option("-d", "--driver", default="overlay", show_default=True, help="The network driver.")
@click.option("--subnet", multiple=True, metavar="CIDR", help="A subnet (repeatable).")
@click.option("--gateway", multiple=True, metavar="ADDRESS", help="The gateway of a subnet.")
@click.option(
    "--ip-range", multiple=True, metavar="CIDR", help="The part of a subnet that tasks use."
)
@click.option("--ipam-driver", default="", metavar="NAME", help="A custom IPAM driver.")
@click.option("-o", "--opt", multiple=True, metavar="KEY=VALUE", help="An option of the driver.")
@click.option("--label", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")
@click.option("--attachable", is_flag=True, help="Let standalone containers attach to it.")
@click.option("--ingress", is_flag=True, help="Make it the network of published ports.")
@click.option("--internal", is_flag=True, help="Give it no access to the outside.")
@click.option("--ipv6", is_flag=True, help="Enable IPv6.")
@CONNECTING
def create(
    name: str,
    subnet: tuple[str, ...],
    gateway: tuple[str, ...],
    ip_range: tuple[str, ...],
    ipam_driver: str,
    opt: tuple[str, ...],
    label: tuple[str, ...],
    **options: Any,
) -> None:
    """Create a network. Without --subnet, it gets one from the swarm's pools."""
    gateways, ranges = (
        _by_subnet(subnet, gateway, "gateway"),
        _by_subnet(subnet, ip_range, "ip-range"),
    )
    configs = [IPAMConfig(cidr, ranges.get(cidr, ""), gateways.get(cidr, "")) for cidr in subnet]
    options["ipam"] = IPAMOptions(ipam_driver, tuple(configs))
    options |= {"driver_options": pairs(opt, "--opt"), "labels": pairs(label, "--label")}
    with connected(write=True) as cluster:
        created = cluster.networks.create(name, **options)
    print_warning(*created.warnings)
    print_result({"id": created.id, "name": created.name, "subnets": created.subnets}, created.id)


def _by_subnet(subnets: tuple[str, ...], values: tuple[str, ...], flag: str) -> dict[str, str]:
    """Match each gateway or range with the subnet that contains it."""
    by_subnet: dict[str, str] = {}
    for value in values:
        try:
            part = ip_network(value, strict=False)
            containing = [
                subnet for subnet in subnets if part.overlaps(ip_network(subnet, strict=False))
            ]
        except ValueError as error:
            raise click.UsageError(str(error)) from None
        if not containing or containing[0] in by_subnet:
            raise click.UsageError(f"--{flag} {value} needs a --subnet of its own that contains it")
        by_subnet[containing[0]] = value
    return by_subnet


@network.command()
@filter_option()
@QUIET_LIST
@READING
def ls(filters: dict[str, Any], quiet: bool, stale: bool) -> None:
    """List the networks."""
    with connected() as cluster:
        networks = sorted(
            list_matching(cluster.networks, filters, stale=stale), key=lambda network: network.name
        )
    rows = [
        {
            "id": network.id,
            "name": network.name,
            "driver": network.spec.driver,
            "scope": "swarm",
            "subnets": list(network.subnets),
            "labels": dict(network.spec.labels),
        }
        for network in networks
    ]
    print_rows(rows, "id", "name", "driver", "subnets", quiet=quiet)


@network.command()
@NAMES
@INSPECTING
def inspect(names: tuple[str, ...], pretty: bool, stale: bool) -> None:
    """Print everything about networks, as JSON."""

    def to_engine_api(network: Network) -> dict[str, Any]:
        from pyswarm._core.docker_api.convert.networks import show_network
        from pyswarm._core.docker_api.versions import MAX_VERSION

        return show_network(network, MAX_VERSION)

    with connected() as cluster:
        networks = for_each_name(names, lambda name: cluster.networks.get(name, stale=stale).value)
    print_inspected(networks, to_engine_api, pretty=pretty)


network.add_command(remove_command("networks", NAMES, "Remove networks that no service uses."))
