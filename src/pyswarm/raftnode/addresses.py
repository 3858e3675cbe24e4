"""The addresses of the members of a :class:`~pyswarm.raftnode.RaftNode` group."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from logging import Logger, getLogger

from pyswarm._base.arguments import check_type
from pyswarm._io.net.addresses import is_ip, is_local_address
from pyswarm.errors import InvalidArgument
from pyswarm.raft import AddMember, MemberID, MembershipChange, UpdateMember
from pyswarm.raft.configuration import Configuration

logger: Logger = getLogger("pyswarm.raft")

ADDRESSES_MAX = 64  # the maximum number of peers whose self-reported addresses are remembered


def is_wildcard(address: str) -> bool:
    """Return whether ``address`` is a wildcard (``0.0.0.0:7001``, ``[::]:7001``): a member can
    listen there, but a host that connects there reaches itself."""
    try:
        return ip_address(address.rpartition(":")[0].strip("[]")).is_unspecified
    except ValueError:
        return False


def check_wildcards(addresses: Mapping[str, str]) -> None:
    """Check ``addresses`` (member → address) for wildcard addresses. A peer that connects to a
    wildcard address reaches its own host, which works only while all members are on one host. So
    this logs a warning, and raises ``InvalidArgument`` if another member is evidently on another
    host."""
    wildcard_member = next(
        (member_id for member_id, address in addresses.items() if is_wildcard(address)), None
    )
    if wildcard_member is None or len(addresses) == 1:
        return
    where = f"{wildcard_member} is listed at the wildcard address {addresses[wildcard_member]}"
    for member_id, address in addresses.items():
        if is_remote(address):
            raise InvalidArgument(
                f"raft: {wildcard_member} cannot be reached from {address} ({member_id}): {where}",
                hint="give the address at which the other members reach it, in founders or with "
                "UpdateMember; TcpTransport may listen on a different one",
            )
    logger.warning("%s: all members must stay on this host", where)


def is_remote(address: str) -> bool:
    """Return whether ``address`` has the IP address of another host. Names are not looked up."""
    return is_ip(address.rpartition(":")[0].strip("[]")) and not is_local_address(address)


def check_change(change: MembershipChange, configuration: Configuration) -> None:
    """Check the address that ``change`` gives a member as its context. Raises ``InvalidArgument``
    if the context is not an address, and checks the members after the change as
    :func:`check_wildcards` does."""
    check_type("change", change, MembershipChange, "a membership change from pyswarm.raft")
    if isinstance(change, AddMember):
        check_type("voter", change.voter, bool, "True or False")
    else:
        check_type("a member's id", change.id, int, "an integer")
    if not isinstance(change, AddMember | UpdateMember):
        return
    check_type("a member's address", change.context, bytes | bytearray, 'bytes, as in b"host:port"')
    try:
        address = change.context.decode()
    except UnicodeDecodeError:
        address = ""
    if not address:
        raise InvalidArgument(
            "raft: a member's context must be its address", hint='AddMember(b"host:port")'
        )
    changed = change.id if isinstance(change, UpdateMember) else None
    addresses = {
        f"member {member.id}": member.context.decode(errors="replace")
        for member in configuration.members
        if member.id != changed
    }
    check_wildcards(addresses | {f"member {changed}" if changed else "the new member": address})


class MemberAddresses:
    """The members' addresses, from the log. Peers that are not in the log (the leader of a joining
    member, or removed members that still send) report their own addresses.

    At its start, a member may be configured with a peer address that differs from the address in
    the log. It tries both addresses: the group may have moved, or the program may still name the
    founders' first addresses. The address that the peer itself reports takes precedence.
    """

    __slots__ = ("_configuration", "_given", "_listed", "_replaced", "_reported")

    def __init__(self, founders: Mapping[MemberID, str]) -> None:
        self._given = dict(founders)
        self._reported = dict(founders)
        self._replaced: dict[MemberID, str] = {}
        """For each peer that has moved to its configured address, the outdated address in the
        log."""
        self._configuration: Configuration | None = None
        self._listed: dict[MemberID | None, str] = {}
        """The addresses in ``_configuration``, cached: every message needs an address, and they
        rarely change."""

    def address_of(self, id: MemberID | None, configuration: Configuration) -> str | None:
        """Return the address of ``id``; None if it is not known."""
        if configuration is not self._configuration:
            self._configuration = configuration
            self._listed = {
                member.id: self._choose_address(member.id, member.context.decode(errors="replace"))
                for member in configuration.members
                if member.context
            }
        return self._listed.get(id) or (None if id is None else self._reported.get(id))

    def _choose_address(self, id: MemberID, logged: str) -> str:
        return self._given[id] if self._replaced.get(id) == logged else logged

    def all_known(self, configuration: Configuration) -> tuple[tuple[MemberID, str], ...]:
        """Return the ids and addresses in ``configuration`` and among the configured founders."""
        logged = [(m.id, m.context.decode(errors="replace")) for m in configuration.members]
        return tuple(sorted({*logged, *self._given.items()}))

    def alternative(self, id: MemberID | None, address: str) -> str | None:
        """Return another address to try if ``id`` does not answer at ``address``."""
        given = None if id is None else self._given.get(id)
        return given if given != address else None

    def advertised(self, id: MemberID, configuration: Configuration, listens: str) -> str:
        """Return the address that a member listening on a wildcard advertises: its address in the
        log, or its configured address if it has moved there."""
        listed = self.address_of(id, configuration) or listens
        given = self.alternative(id, listed)
        port = listens.rpartition(":")[2]
        if given is None or (listed.rpartition(":")[2] == port and is_local_address(listed)):
            return listed
        return given

    def address_changes(
        self, own: MemberID, at: str, configuration: Configuration
    ) -> list[UpdateMember]:
        """Return the changes that record the members' new addresses in the log. ``own`` is this
        member's id, and ``at`` is the address at which peers reach it."""
        updates = []
        for member in configuration.members:
            logged, given = member.context.decode(errors="replace"), self._given.get(member.id)
            has_moved = self._replaced.get(member.id) == logged or (
                member.id == own and at == given
            )
            if given is not None and given != logged and has_moved:
                updates.append(UpdateMember(member.id, given.encode()))
        return updates

    def confirm(self, id: MemberID, address: str, configuration: Configuration) -> None:
        """Record that a handshake of the peer ``id`` has reported ``address`` as the peer's
        address."""
        listed = self.address_of(id, configuration)
        if id not in self._listed or listed is None or listed == address:
            return
        if address == self._given.get(id):
            self._replaced[id], self._listed[id] = listed, address
        elif address == self._replaced.get(id):
            self._listed[id] = self._replaced.pop(id)

    def note(self, id: MemberID, address: object) -> None:
        """Record the address that a peer reports for itself in a message. Raises
        ``InvalidArgument``."""
        if not isinstance(address, str):
            raise InvalidArgument("a member's address must be a string: host:port")
        if self._reported.get(id) == address:
            return
        self._reported[id] = address
        if len(self._reported) > ADDRESSES_MAX:
            del self._reported[next(iter(self._reported))]
