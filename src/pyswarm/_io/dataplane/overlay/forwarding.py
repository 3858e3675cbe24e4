"""Enables IPv4 forwarding on the host while any node there needs it.

Several processes may run nodes on one host, and any of them may be killed. So the fact that
forwarding was off is recorded in the kernel, as an nftables table. The table's name encodes what is
needed to restore the setting, and its rules keep the host from routing other hosts' traffic. The
last node to stop restores the setting and deletes the table.

All functions act on the calling thread's network namespace.
"""

import re
from contextlib import suppress
from pathlib import Path

from pyroute2 import IPRoute

from pyswarm._io.dataplane.overlay import filters, namespaces
from pyswarm._io.dataplane.overlay.fabric import dump_consistently

FORWARDING = "ipv4/ip_forward"
REDIRECTS = "ipv4/conf/all/accept_redirects"  # the kernel resets it whenever forwarding changes
RECORD = "pyswarm-forwarding"
"""The table's name is this prefix, the highest interface index, and the value of ``REDIRECTS``."""

_SETTING = re.compile(rb"(?m)^\s*-?net.ipv4.(?:ip_forward|conf.all.forwarding)\s*=\s*(\d)")


def enable() -> bool:
    """Enable forwarding, and return whether it was off. The node's link must exist already, so that
    other nodes see that this node needs forwarding."""
    if _read(FORWARDING) == "1":
        return False
    if not any(name.startswith(RECORD) for name in filters.tables()):
        newest = max(index for index, _, _ in _links())
        filters.apply(filters.no_routing(f"{RECORD}-{newest}-{_read(REDIRECTS)}"))
    namespaces.set_sysctls({FORWARDING: "1"})
    return True


def restore() -> None:
    """Disable forwarding if a node enabled it and no node's link is left.

    It stays enabled if a bridge has been created since: a container engine or hypervisor that
    started later found forwarding enabled, and relies on it.
    """
    records = [name for name in filters.tables() if name.startswith(RECORD)]
    if not records or _is_needed():
        return
    for name in records:
        with suppress(OSError):  # another node may delete it at the same time
            filters.apply(f"delete table ip {name}")
    *_, newest, redirects = records[-1].split("-")
    if any(kind == "bridge" and index > int(newest) for index, _, kind in _links()):
        return
    namespaces.set_sysctls({FORWARDING: "0", REDIRECTS: redirects})
    if _is_needed():  # a node started meanwhile, and may have found forwarding enabled
        enable()


def is_configured() -> bool:
    """Return whether the administrator's sysctl files enable forwarding."""
    values = []
    for path in (*sorted(Path("/etc/sysctl.d").glob("*.conf")), Path("/etc/sysctl.conf")):
        with suppress(OSError):
            values += _SETTING.findall(path.read_bytes())
    return values[-1:] == [b"1"]


def _is_needed() -> bool:
    return any(name.startswith(filters.NAME) for _, name, _ in _links())


def _links() -> list[tuple[int, str, str | None]]:
    """Return the index, name and kind of each interface."""
    with IPRoute() as links:
        return [
            (link["index"], link.get("ifname"), link.get(("linkinfo", "kind")))
            for link in dump_consistently(links.get_links)
        ]


def _read(name: str) -> str:
    with open(f"/proc/sys/net/{name}", encoding="ascii") as file:
        return file.read().strip()
