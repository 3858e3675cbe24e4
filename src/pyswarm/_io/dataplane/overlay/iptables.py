"""Lets a node's tasks pass the ``FORWARD`` policy that dockerd sets.

When dockerd enables forwarding, it sets that chain's policy to ``DROP``, which no rule in another
table can overrule. The node therefore adds rules for its own link to the chain. They stay at its
end, so they replace only the policy, and every rule of Docker or an administrator comes first.
They are written with the program ``iptables``, which uses the same kernel interface as for dockerd.

All functions act on the calling thread's network namespace. A *listing* is the result of
:func:`listing`.
"""

import os
import re
import shutil
import socket
from contextlib import suppress
from pathlib import Path

from pyswarm._io.dataplane.overlay.filters import NAME
from pyswarm._io.host.programs import run_program
from pyswarm.errors import InvalidArgument

VARIABLE = "PYSWARM_IPTABLES"
LOCK_WAIT_S = 5  # how long to wait for another program that is changing the rules

ISOLATION = "DOCKER-ISOLATION-STAGE-2"
"""The chain that drops packets to Docker's bridges. Before Docker 28, only the policy protects
their unpublished ports from other links."""

_DROPS = "-P FORWARD DROP"
_COMMENT = "-m comment --comment pyswarm "
_NODE_RULE = re.compile(rf"-A FORWARD -[io] ({NAME}\w+) .*{_COMMENT}")
_DROPS_ALL = re.compile(
    r'-A (FORWARD|DOCKER-USER) (-m comment --comment ("[^"]*"|\S+) )?-j (DROP|REJECT)'
)


def is_enabled() -> bool:
    """Return whether the node may add rules. Raises ``InvalidArgument`` for an invalid setting."""
    value = os.environ.get(VARIABLE) or "1"
    if value not in ("0", "1"):
        raise InvalidArgument(f"{VARIABLE} must be 0 or 1, but it is {value!r}")
    return value == "1"


def is_legacy() -> bool:
    """Return whether the host has rules outside nftables."""
    try:
        return b"filter" in Path("/proc/thread-self/net/ip_tables_names").read_bytes()
    except OSError:
        return False


def listing() -> list[str]:
    """Return the lines of ``iptables -S``. There are none if the program is missing or cannot read
    the table, in which case dockerd cannot have used it either."""
    with suppress(OSError):
        return _iptables("-S").splitlines() if shutil.which("iptables") else []
    return []


def update(link: str, lines: list[str]) -> bool:
    """Add, move or remove the rules of a link, as a listing requires. Return whether any rule was
    missing."""
    is_needed = _DROPS in lines and "-N DOCKER" in lines and not _has_ufw(lines)
    wanted = [f"-A FORWARD {rule}" for rule in _rules(link, lines, _COMMENT)] if is_needed else []
    chain = [line for line in lines if line.startswith("-A FORWARD ") and _link(line) in ("", link)]
    present = [line for line in chain if _link(line)]
    if present == wanted == chain[len(chain) - len(wanted) :]:
        return False
    _change([*map(_deletion, present), *wanted])
    return not set(wanted) <= set(present)


def sweep() -> None:
    """Remove the rules of the nodes whose links are gone."""
    lines = listing()
    links = {"", *(name for _, name in socket.if_nameindex())}
    if stale := [line for line in lines if _link(line) not in links]:
        try:
            _change([*map(_deletion, stale)])
        except OSError:
            if set(stale) <= set(listing()):  # otherwise another node was faster
                raise


def obstacle(link: str, lines: list[str]) -> tuple[str, str] | None:
    """Return the name of a firewall that by default drops the packets from a link, and the command
    that allows them. Rules that name a node's link show that the administrator has decided."""
    if any(f"-i {NAME}" in line and not _link(line) for line in lines):
        return None
    chains = [match[1] for line in lines if (match := _DROPS_ALL.match(line))]
    if not chains and (_DROPS not in lines or link in map(_link, lines)):
        return None
    if _has_ufw(lines) and not chains:
        return "ufw", f"ufw route allow in on {NAME}+"
    chain, rules = chains[-1] if chains else "FORWARD", reversed(_rules(f"{NAME}+", lines))
    return "iptables", "; ".join(f"iptables -I {chain} {rule}" for rule in rules)


def _rules(link: str, lines: list[str], comment: str = "") -> list[str]:
    return [
        *([f"-i {link} {comment}-j {ISOLATION}"] if f"-N {ISOLATION}" in lines else []),
        f"-i {link} {comment}-j ACCEPT",
        f"-o {link} -m conntrack --ctstate RELATED,ESTABLISHED {comment}-j ACCEPT",
    ]


def _has_ufw(lines: list[str]) -> bool:
    # A disabled ufw leaves its chains behind, but empties them.
    return any(line.startswith("-A ufw-before-forward ") for line in lines)


def _link(line: str) -> str:
    """Return the link for which a node has added this rule, or "" for any other line."""
    return match[1] if (match := _NODE_RULE.match(line)) else ""


def _deletion(rule: str) -> str:
    return rule.replace("-A", "-D", 1)


def _change(commands: list[str]) -> None:
    """Run the commands as one transaction."""
    script = "\n".join(["*filter", *commands, "COMMIT", ""])
    _iptables("--noflush", program="iptables-restore", script=script)


def _iptables(option: str, *, program: str = "iptables", script: str = "") -> str:
    done = run_program([program, "--wait", str(LOCK_WAIT_S), option], text=script)
    if done.returncode != 0:
        raise OSError(f"{program}: {' '.join(done.stderr.split()) or 'failed'}")
    return done.stdout
