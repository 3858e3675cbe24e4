"""Scripts for ``nft -f -`` with the nftables rules for virtual IPs and for forwarding.

Virtual IPs are looked up in a map, and each service has a chain of its own: a connection costs the
same with one service and with thousands, and a change touches one chain. The kernel applies each
script as one transaction.
"""

import re
import socket
import struct
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address

from pyswarm._core.network.overlay import LoadBalancingRule
from pyswarm._io.host.programs import run_program

# The name prefix of the network interface and the nftables table that a node creates on its host.
NAME = "pyswarm_"

NETLINK_NETFILTER, NFT_GET_GENERATION, NFT_GENERATION, NLM_F_REQUEST = 12, 0x0A10, 0x0A0F, 1

OVERLAY_TABLE = """
table inet pyswarm {
  map services4 { type ipv4_addr : verdict; }
  map services6 { type ipv6_addr : verdict; }
  set same { type ifname . ifname; }
  chain arriving {
    type nat hook prerouting priority dstnat;
    ip daddr vmap @services4
    ip6 daddr vmap @services6
  }
  chain leaving {
    type nat hook postrouting priority srcnat;
    ct status dnat masquerade
  }
  chain closing {
    ct direction original ct mark set ct mark | 1
    ct direction reply ct mark set ct mark | 2
    ct mark 3 ct mark set 4
    tcp flags rst ct mark set 4
  }
  chain waking {
    type filter hook output priority raw;
    tcp flags == ack notrack
  }
  chain passing {
    type filter hook forward priority filter; policy drop;
    tcp flags & (fin | rst) != 0 jump closing
    ct state established accept
    ct status dnat iifname . oifname @same accept
  }
  chain own {
    type filter hook input priority filter; policy drop;
    iifname "lo" accept
    iifname "tunnels" udp dport 4789 accept
    ct state established,related accept
    meta l4proto { icmp, ipv6-icmp } accept
    meta l4proto tcp reject with tcp reset
    reject
  }
}
"""
"""The nftables table for the namespace that contains this node's overlay networks. No packet passes
from one network to another: only connections to virtual IPs are forwarded, within their network.
The chains ``closing`` and ``waking`` serve :mod:`.flows`."""


def balancer_script(gone: Iterable[LoadBalancingRule], new: Iterable[LoadBalancingRule]) -> str:
    """Return the script that removes the virtual IPs ``gone`` and adds or replaces ``new``."""
    lines: list[str] = []
    remaining = {added.address for added in new}
    for rule in gone:
        if rule.address not in remaining:
            table, chain = _map_and_chain(rule.address)
            lines += [  # added first, since an earlier attempt may have removed them already
                f"add chain inet pyswarm {chain}",
                f"add element inet pyswarm {table} {{ {rule.address} : goto {chain} }}",
                f"delete element inet pyswarm {table} {{ {rule.address} }}",
                f"flush chain inet pyswarm {chain}",
                f"delete chain inet pyswarm {chain}",
            ]
    for rule in new:
        table, chain = _map_and_chain(rule.address)
        lines += [f"add chain inet pyswarm {chain}", f"flush chain inet pyswarm {chain}"]
        if rule.targets:
            family = "ip" if table == "services4" else "ip6"
            entries = ", ".join(f"{number} : {to}" for number, to in enumerate(rule.targets))
            choice = f"numgen inc mod {len(rule.targets)} map {{ {entries} }}"
            lines.append(f"add rule inet pyswarm {chain} dnat {family} to {choice}")
        lines.append(f"add element inet pyswarm {table} {{ {rule.address} : goto {chain} }}")
    return "\n".join(lines)


def forwarding_script(bridge: str, *, is_on: bool) -> str:
    """Return the script that allows or forbids connections to virtual IPs within a network."""
    element = f'element inet pyswarm same {{ "{bridge}" . "{bridge}" }}'
    return f"add {element}" + ("" if is_on else f"\ndelete {element}")


def gateway(name: str, subnet: str) -> str:
    """Return the table that lets a node's tasks reach the outside, but not each other.

    The only packets forwarded to tasks are replies, and connections that a NAT rule of the host's
    administrator sends there. Published ports need no rule, because the node connects to them from
    the host.

    VXLAN and WireGuard packets between hosts (:func:`notrack_script`) bypass connection tracking:
    each connection inside has its own UDP source port, and would take an entry in the host's table.

    TCP's segments are clamped to the MTU of the host's route, because ICMP may not reach a sender.

    The chains ``first`` and ``last`` count new connections before and after all other firewalls.
    """
    return f"""
add table ip {name}
delete table ip {name}
table ip {name} {{
  set tunnels {{ type inet_service; }}
  chain coming {{
    type filter hook prerouting priority raw;
    udp dport @tunnels notrack
  }}
  chain going {{
    type filter hook output priority raw;
    udp dport @tunnels notrack
  }}
  chain leaving {{
    type nat hook postrouting priority srcnat;
    ip saddr {subnet} oifname != "{name}" masquerade
  }}
  chain passing {{
    type filter hook forward priority filter;
    iifname "{name}" oifname "{name}" drop
    iifname "{name}" tcp flags syn tcp option maxseg size set rt mtu
    oifname "{name}" ct state established,related accept
    oifname "{name}" ct status dnat accept
    oifname "{name}" drop
  }}
  chain first {{
    type filter hook forward priority -2000000000;
    iifname "{name}" oifname != "{name}" ct status & (confirmed | dnat) == 0 counter
  }}
  chain last {{
    type filter hook forward priority 2000000000;
    iifname "{name}" ct status & (confirmed | dnat) == 0 counter
  }}
}}
"""


def no_routing(name: str) -> str:
    """Return the table that keeps a host from becoming a router when a node enables forwarding.

    Bridges are exempt: a container engine that starts later needs forwarding, and filters the
    traffic of its bridges itself.
    """
    return f"""
table ip {name} {{
  chain passing {{
    type filter hook forward priority filter; policy drop;
    iifname "{NAME}*" accept
    oifname "{NAME}*" accept
    meta iifkind "bridge" accept
    meta oifkind "bridge" accept
  }}
}}
"""


def notrack_script(name: str, port: int) -> str:
    """Return the script that exempts packets to this UDP port from connection tracking."""
    return f"add element ip {name} tunnels {{ {port} }}"


def apply(script: str) -> None:
    """Apply a script in the calling thread's namespace, as a whole or not at all."""
    if script:
        _nft("-f", "-", script=script)


def tables() -> list[str]:
    """Return the names of the IPv4 tables in the calling thread's namespace."""
    return [line.split()[-1] for line in _nft("list", "tables", "ip").splitlines()]


def ruleset(only: str = "") -> dict[str, str]:
    """Return the text of all tables, or ``only`` of one IPv4 table, by their family and name.
    Counts and the elements of sets are left out."""
    text = _nft("--stateless", "--terse", "list", f"table ip {only}" if only else "ruleset")
    return dict(re.findall(r"^table (\S+ \S+) \{(.*?)^\}", text, re.MULTILINE | re.DOTALL))


def generation() -> bytes:
    """Return a value that changes with every transaction of nftables, without starting ``nft``."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:  # type: ignore[attr-defined, unused-ignore]
        kernel.send(struct.pack("=IHH12x", 20, NFT_GET_GENERATION, NLM_F_REQUEST))
        kind, number = struct.unpack_from("=4xH18x4s", kernel.recv(4096))  # its first attribute
    if kind != NFT_GENERATION:
        raise OSError("the kernel refuses to report changes of nftables")
    return bytes(number)


def count_connections(name: str) -> tuple[int, int]:
    """Return how many connections from a node's link were tried, and how many were forwarded."""
    counts = re.findall(r"packets (\d+)", _nft("list", "table", "ip", name)) or ["0"]
    return int(counts[0]), int(counts[-1])


def sweep() -> None:
    """Remove the tables that ended nodes left in the calling thread's namespace. A node's link has
    the same name as its table, and disappears with the node, even if the node is killed."""
    existing = tables()
    links = [name for _, name in socket.if_nameindex()]
    for name in existing:
        if name.startswith(NAME) and name not in links:
            with suppress(OSError):  # another node may remove it at the same time
                apply(f"delete table ip {name}")


def _nft(*words: str, script: str = "") -> str:
    done = run_program(["nft", *words], text=script)
    if done.returncode != 0:
        raise OSError(f"nft: {done.stderr.strip().splitlines()[0] if done.stderr else 'failed'}")
    return done.stdout


def _map_and_chain(address: str) -> tuple[str, str]:
    parsed = ip_address(address)
    return f"services{parsed.version}", f"to_{parsed.packed.hex()}"
