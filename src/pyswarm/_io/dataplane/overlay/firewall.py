"""Keeps a node's rules in its host's firewall, and finds the firewalls that block its tasks.

The rules are read only when the kernel's generation number shows that they have changed. Other
firewalls' rules are not interpreted. A firewall that drops forwarded packets by default, and does
not name the node's link, counts as blocking until a task's connection has passed it.

All methods must run in the host's network namespace.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from pyswarm._io.dataplane.overlay import filters, forwarding, iptables
from pyswarm._io.dataplane.overlay.filters import NAME
from pyswarm._io.host.host_report import HostReport

_CHAIN = re.compile(r"^\tchain (\S+) \{$(.*?)^\t\}", re.MULTILINE | re.DOTALL)
_DROPS_ALL = re.compile(r"policy drop;|^\t\t(counter |log .*)*(drop|reject)\b", re.MULTILINE)


class Firewall:
    """The host's rules for one link, behind which tasks have the addresses ``subnet``."""

    def __init__(self, link: str, subnet: str) -> None:
        self._link, self._subnet = link, subnet
        self._uses_iptables = iptables.is_enabled()
        self._untracked_ports: dict[int, None] = {}
        self._table: str | None = None  # the link's table, as nft listed it after it was written
        self._records: list[str] = []  # the tables of `forwarding`, whichever node wrote them
        self._version: object = None
        self._obstacle: tuple[str, str] | None = None
        self._counts: tuple[int, int] | None = None
        """The counts of connections when the obstacle appeared; None once one has passed it."""
        self._counted: tuple[object, tuple[int, int]] = None, (0, 0)
        self._write_table(())
        forwarding.enable()
        with suppress(OSError):  # tasks can start without the rest, and `repair` reports the error
            self._follow_changes(HostReport())
            iptables.sweep()

    def exempt_from_tracking(self, ports: Iterable[int]) -> None:
        """Exempt packets between hosts to these UDP ports from connection tracking."""
        if new := [port for port in ports if port not in self._untracked_ports]:
            self._restore_records(filters.ruleset())  # a new table would conceal a flush
            self._write_table([*self._untracked_ports, *new])
            self._untracked_ports.update(dict.fromkeys(new))

    def repair(self, report: HostReport) -> None:
        """Write the rules that are missing, and enable forwarding."""
        self._follow_changes(report)
        if forwarding.enable():
            report.repaired.append("IP forwarding")
            self._follow_changes(report)
        if self._obstacle is None or self._counts is None:
            return
        name, command = self._obstacle
        message = (
            f"{name} blocks forwarding, so tasks with networks or published ports cannot reach "
            f"other hosts; to allow it, run: {command}"
        )
        tried, passed = self._count_connections()
        if passed > self._counts[1]:
            self._counts = None
        elif tried > self._counts[0]:
            report.problems.append(message)
        else:
            report.blocked = message

    def close(self) -> None:
        """Remove the rules and restore the forwarding setting. The link must be gone."""
        try:
            self._restore_records(filters.ruleset())
            iptables.sweep()
        finally:
            filters.sweep()
            forwarding.restore()

    def _follow_changes(self, report: HostReport) -> None:
        version = filters.generation(), iptables.is_legacy() and iptables.listing()
        if version == self._version:
            return
        tables, lines = filters.ruleset(), iptables.listing()
        if self._restore_records(tables):
            report.repaired.append("the nftables rules")
        if tables.get(f"ip {self._link}", "") != self._table:
            self._write_table(self._untracked_ports)
            report.repaired.append("the nftables rules")
        if self._uses_iptables:
            if iptables.update(self._link, lines):
                report.repaired.append("the iptables rules")
            lines = lines and iptables.listing()
        obstacle = _obstacle(tables, bool(lines)) or iptables.obstacle(self._link, lines)
        if obstacle != self._obstacle:
            self._counts = filters.count_connections(self._link) if obstacle else None
        self._version, self._obstacle = version, obstacle

    def _count_connections(self) -> tuple[int, int]:
        """Return the counts of connections. This starts no program while the link is idle."""
        state = self._version, _received_packets(self._link)
        if state != self._counted[0]:
            self._counted = state, filters.count_connections(self._link)
        return self._counted[1]

    def _write_table(self, untracked_ports: Iterable[int]) -> None:
        scripts = [filters.notrack_script(self._link, port) for port in untracked_ports]
        filters.apply("\n".join([filters.gateway(self._link, self._subnet), *scripts]))
        self._table = filters.ruleset(self._link).get(f"ip {self._link}")
        self._obstacle = None  # the counters start again

    def _restore_records(self, tables: Mapping[str, str]) -> bool:
        """Remember the tables of :mod:`.forwarding`, and write them again if they have been
        flushed. Return whether that was necessary.

        An administrator who deletes only such a table, or who has configured forwarding meanwhile,
        wants a router. The table then stays deleted, and so forwarding stays enabled.
        """
        found = [name.split()[1] for name in tables if name.startswith(f"ip {forwarding.RECORD}")]
        if found or f"ip {self._link}" in tables or forwarding.is_configured():
            self._records = found
        lost = [name for name in self._records if NAME not in tables.get(f"ip {name}", "")]
        filters.apply("".join(map(filters.no_routing, lost)))
        return bool(lost)


def _received_packets(link: str) -> int:
    """Count a link's packets except those of IPv6, in which even idle tasks look for routers."""

    def read(file: str, label: str) -> int:
        with suppress(FileNotFoundError):  # the host has no IPv6
            text = Path("/proc/thread-self/net", file).read_bytes()
            if match := re.search(rf"{label}\s+(\d+)".encode(), text):
                return int(match[1])
        return 0

    return read("dev", rf"{link}:\s*\d+") - read(f"dev_snmp6/{link}", "Ip6InReceives")


def _obstacle(tables: Mapping[str, str], has_iptables: bool) -> tuple[str, str] | None:
    """Return the equivalent of :func:`.iptables.obstacle` for the tables of nftables."""
    for table, text in tables.items():
        if NAME in text or table.split()[0] not in ("ip", "inet"):
            continue
        if table == "inet firewalld_policy_drop":  # it exists only while firewalld reloads
            continue
        for chain, rules in _CHAIN.findall(text):
            if has_iptables and (table, chain) == ("ip filter", "FORWARD"):
                continue
            if "hook forward" not in rules or not _DROPS_ALL.search(rules):
                continue
            if table == "inet firewalld":
                # A reload would discard the administrator's other runtime settings.
                trust = f"firewall-cmd --zone trusted --add-interface {NAME}+"
                return "firewalld", f"{trust}; {trust} --permanent"
            insert = f"insert rule {table} {chain}"
            replies = f'oifname "{NAME}*" ct state established,related accept'
            return "nftables", f"""nft '{insert} iifname "{NAME}*" accept; {insert} {replies}'"""
    return None
