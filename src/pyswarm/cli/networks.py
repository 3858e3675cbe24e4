"""``pyswarm network``: creates, lists, inspects and removes the swarm's networks."""

from __future__ import annotations

from ipaddress import ip_network
from typing import Any

import click

from pyswarm.cli.address import CONTROL, ON, STALE, connected
from pyswarm.cli.completion import names_of
from pyswarm.cli.formatting import FORMAT, INSPECT_FORMAT
from pyswarm.cli.names import for_each_name, remove_named
from pyswarm.cli.options import QUIET_LIST, AliasGroup, filter_option, pairs
from pyswarm.cli.output import (
    JSON,
    PRETTY,
    print_inspected,
    print_result,
    print_rows,
    print_warning,
)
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
@CONTROL
@JSON
def create(
    name: str,
    subnet: tuple[str, ...],
    gateway: tuple[str, ...],
    ip_range: tuple[str, ...],
    ipam_driver: str,
    opt: tuple[str, ...],
    label: tuple[str, ...],
    control: str,
    as_json: bool,
    **options: Any,
) -> None:
    """Create a network. Without --subnet, it gets one from the swarm's pools."""
    gateways, ranges = (
        _by_subnet(subnet, gateway, "gateway"),
        _by_subnet(subnet, ip_range, "ip-range"),
    )
    configs = [IPAMConfig(one, ranges.get(one, ""), gateways.get(one, "")) for one in subnet]
    options["ipam"] = IPAMOptions(ipam_driver, tuple(configs))
    options |= {"driver_options": pairs(opt, "--opt"), "labels": pairs(label, "--label")}
    with connected(control, write=True) as cluster:
        made = cluster.networks.create(name, **options)
    for warning in made.warnings:
        print_warning(warning)
    print_result({"id": made.id, "name": made.name, "subnets": made.subnets}, made.id)


def _by_subnet(subnets: tuple[str, ...], values: tuple[str, ...], flag: str) -> dict[str, str]:
    """Match each gateway or range with the subnet that contains it."""
    found: dict[str, str] = {}
    for value in values:
        try:
            part = ip_network(value, strict=False)
            around = [one for one in subnets if part.overlaps(ip_network(one, strict=False))]
        except ValueError as error:
            raise click.UsageError(str(error)) from None
        if not around or around[0] in found:
            raise click.UsageError(f"--{flag} {value} needs a --subnet of its own that contains it")
        found[around[0]] = value
    return found


@network.command()
@filter_option()
@QUIET_LIST
@FORMAT
@STALE
@CONTROL
@JSON
def ls(filters: dict[str, Any], quiet: bool, stale: bool, control: str, as_json: bool) -> None:
    """List the networks."""
    with connected(control) as cluster:
        found = sorted(cluster.networks.list(stale=stale, **filters), key=lambda one: one.name)
    rows = [
        {
            "id": one.id,
            "name": one.name,
            "driver": one.spec.driver,
            "scope": "swarm",
            "subnets": list(one.subnets),
            "labels": dict(one.spec.labels),
        }
        for one in found
    ]
    print_rows(rows, "id", "name", "driver", "subnets", quiet=quiet)


@network.command()
@NAMES
@PRETTY
@INSPECT_FORMAT
@STALE
@CONTROL
@JSON
def inspect(names: tuple[str, ...], pretty: bool, stale: bool, control: str, as_json: bool) -> None:
    """Print everything about networks, as JSON."""

    def to_engine_api(one: Network) -> dict[str, Any]:
        from pyswarm.docker.api.convert.networks import show_network
        from pyswarm.docker.api.versions import MAX_VERSION

        return show_network(one, MAX_VERSION)

    with connected(control) as cluster:
        found = for_each_name(names, lambda name: cluster.networks.get(name, stale=stale).value)
    print_inspected(found, to_engine_api, pretty=pretty)


@network.command()
@NAMES
@CONTROL
@JSON
def rm(names: tuple[str, ...], control: str, as_json: bool) -> None:
    """Remove networks that no service uses."""
    remove_named(control, "networks", names)
