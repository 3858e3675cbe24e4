"""The names on a set of networks in the format of ``/etc/hosts``, updated incrementally.

A change re-renders only the names that it affects, so one more replica costs about the same on a
large network as on a small network.
"""

from collections.abc import Iterable

from pyswarm._core.network.answers import TASKS, DnsClient, answer
from pyswarm._core.network.names import REVERSE, NameOwner, Names
from pyswarm._core.network.topology import ChangeKey, NetworkView
from pyswarm.model.rules.limits import Limit
from pyswarm.model.session import NetworkMember
from pyswarm.model.settings.loopback import loopback_of

LINES = Limit(
    "lines of the swarm's names in a hosts file", 5000, "the DNS server knows the remaining names"
)
"""The C library scans the whole file for each lookup."""


class HostsTable:
    """The IPv4 addresses that :func:`~pyswarm._core.network.answer` gives to ``client``.

    Call :meth:`invalidate` for every change on the client's networks.
    """

    def __init__(self, names: Names, client: DnsClient) -> None:
        self._names = names
        self._client = client
        self._stale = dict.fromkeys(names.all_of(client.networks))
        self.revision: int = 0  # it grows with every change of the names
        self.is_truncated: bool = False  # whether the last text lacks lines
        self._text = self._single_text = ""
        self._virtual_ips: dict[str, str] = {}
        self._service_lines: dict[str, str] = {}
        self._task_lines: dict[str, str] = {}
        self._addresses: dict[str, dict[str, list[str]]] = {id: {} for id in client.networks}
        """A cache of the tasks' addresses as the client sees them, by network and task."""

    def invalidate(self, key: ChangeKey, names: Iterable[str]) -> None:
        """Record that the object with this key has changed. ``names`` are its old and new names."""
        network_id, _, id = key
        self._addresses[network_id].pop(id, None)
        changed = {name: None for name in names if not name.endswith(REVERSE)}
        self._stale.update(changed)
        self.revision += bool(changed)

    def text(self) -> str:
        """Return the lines. Services come first, so that the line limit drops them last."""
        self._refresh()
        return self._text

    def text_beside_dns(self, listed: Iterable[str]) -> str:
        """Return the lines for a resolver that also asks the DNS server. They leave names with
        several addresses to that server, which varies their order, and because c-ares drops a line
        whose address has another name too. But resolvers do not ask for names that the file has
        ``listed`` elsewhere, so those keep all their lines."""
        self._refresh()
        kept = (self._service_lines.get(name) or self._task_lines.get(name, "") for name in listed)
        return "".join([lines for lines in kept if lines.count("\n") > 1]) + self._single_text

    def knows(self, name: str) -> bool:
        """Return whether the swarm answers for a name, even if the name has no line."""
        return answer(self._names, self._client, name, "A") is not None

    def virtual_ips(self) -> dict[str, str]:
        """Return the virtual IP of each service that has one, by name and by alias."""
        self._refresh()
        return self._virtual_ips

    def _refresh(self) -> None:
        if not self._stale:
            return
        for name in self._stale:
            self._render(name)
        self._stale = {}
        by_name = [*self._service_lines.values(), *self._task_lines.values()]
        text = "".join(by_name)
        self._text = _truncate(text)
        self._single_text = _truncate("".join([one for one in by_name if one.count("\n") == 1]))
        self.is_truncated = len(self._text) < len(text)

    def _render(self, name: str) -> None:
        for table in (self._virtual_ips, self._service_lines, self._task_lines):
            table.pop(name, None)
        if not self._names.has(self._client.networks, name):
            return
        owners = self._names.find(self._client.networks, name)
        task_addresses = [address for owner in owners for address in self._of_tasks(owner)]
        if not any(owner.is_service for owner in owners):
            self._task_lines[name] = _lines(task_addresses, name)
            return
        service_addresses = [address for owner in owners for address in self._of_service(owner)]
        if service_addresses and any(owner.has_virtual_ip for owner in owners):
            self._virtual_ips[name] = service_addresses[0]
        self._service_lines[name] = _lines(service_addresses, name)
        self._task_lines[name] = _lines(task_addresses, TASKS + name)

    def _of_service(self, owner: NameOwner) -> list[str]:
        if owner.has_virtual_ip:
            return self._visible(owner.network, owner.addresses)
        return self._of_tasks(owner)

    def _of_tasks(self, owner: NameOwner) -> list[str]:
        cache = self._addresses[owner.network.network.id]

        def look_up(task: NetworkMember) -> list[str]:
            return cache.setdefault(task.id, self._visible(owner.network, task.addresses))

        return [address for task in owner.tasks for address in cache.get(task.id) or look_up(task)]

    def _visible(self, network: NetworkView, addresses: Iterable[str]) -> list[str]:
        ipv4 = [address for address in addresses if ":" not in address]
        if self._client.on_loopback:
            return [loopback_of(network.network, address) for address in ipv4]
        return ipv4


def _truncate(text: str) -> str:
    if text.count("\n") <= LINES.maximum:
        return text
    return text[: -len(text.split("\n", LINES.maximum)[-1])]


def _lines(addresses: list[str], name: str) -> str:
    end = f"\t{name}\n"
    return end.join(addresses) + end if addresses else ""
