"""The hosts files of this host's tasks.

Tasks on the same networks share their files, so the cost of a change does not grow with their
number. Files are written in place, so that tasks that have them mounted or open see the change.

Each file exists twice. The *complete* one, which ``PYSWARM_HOSTS`` names, has all names. The
*partial* one is for ``/etc/hosts``, and leaves names with several addresses to the DNS server.
While no node serves DNS (live restore), it is a copy of the complete one: a node that stops makes
that copy, and the tasks' supervisors make it after a crash.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from pathlib import Path

import attrs
import trio

from pyswarm._core.agent import TaskContext, TaskRejected
from pyswarm._core.agent.context import own_addresses
from pyswarm._core.network import DnsClient, Names
from pyswarm._core.network.hosts import LINES, HostsTable
from pyswarm._core.network.topology import ChangeKey
from pyswarm._io.host.temporary import PREFIX, TemporaryDirectory, temporary_place
from pyswarm.model.rules.limits import Limit, Observe

HOSTS, HOST = "PYSWARM_HOSTS", "PYSWARM_HOST_"

PARTIAL = ".partial"  # the suffix that turns the path of a complete file into its partial one's

OWN_FILES = Limit(
    "tasks of a node with a hosts file of their own",
    16,
    "further processes with a hostname resolve other names only through DNS",
)
"""A task with a host name needs a line that no other task has, and so a file of its own. Every
change of a network rewrites each of them."""

HOST_FILE = Path("/etc/hosts")
HOST_LINES = Limit(
    "lines of the host's hosts file that tasks get", 2000, "move the entries that tasks need up"
)
"""A longer file is a block list, which would slow down every update."""

LOOPBACK_HOSTS = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"

_HOST_GATEWAY = re.compile(r"^\s*host-gateway(?=\s)")


def uses_host_gateway(task: TaskContext) -> bool:
    """Return whether one of the task's hosts entries asks for the address of its host."""
    return any(_HOST_GATEWAY.match(entry) for entry in task.container.hosts)


def with_host_gateway(task: TaskContext, address: str = "127.0.0.1") -> TaskContext:
    """Return the task with ``address`` in place of ``host-gateway`` in its hosts entries. The
    default is for a task on the host's network."""
    if not uses_host_gateway(task):
        return task
    hosts = tuple(_HOST_GATEWAY.sub(address, entry) for entry in task.container.hosts)
    return attrs.evolve(task, container=attrs.evolve(task.container, hosts=hosts))


def hosts_file(task: TaskContext, *, with_hostname: bool = True) -> str:
    """Return an ``/etc/hosts`` with localhost, the service's entries and the task's host name."""
    lines = [LOOPBACK_HOSTS.rstrip("\n")]
    for entry in with_host_gateway(task).container.hosts:
        words = entry.split()
        if len(words) < 2 or "\n" in entry:
            raise TaskRejected(f"invalid hosts entry: {entry!r} is not: IP NAME …")
        lines.append(f"{words[0]}\t{' '.join(words[1:])}")
    if with_hostname and task.container.hostname:
        addresses = own_addresses(task.task) or ["127.0.1.1"]
        lines += [f"{address}\t{task.container.hostname}" for address in addresses]
    return "\n".join(lines) + "\n"


def read_host_entries() -> list[str]:
    """Return the lines of the host's own hosts file, with one more than tasks get."""
    with suppress(OSError), HOST_FILE.open(encoding="utf-8-sig", errors="replace") as file:
        return list(islice(file, HOST_LINES.maximum + 1))
    return []


def host_lines(
    entries: list[str], head: str, is_of_swarm: Callable[[str], bool] = lambda name: False
) -> str:
    """Return the host's ``entries`` for a task's hosts file, without the names that the file's
    ``head`` or the swarm has."""
    taken, text = set(head.lower().split()), ""
    for line in entries[: HOST_LINES.maximum]:
        words = line.partition("#")[0].split()
        if names := [one for one in words[1:] if not (one.lower() in taken or is_of_swarm(one))]:
            text += f"{words[0]}\t{' '.join(names)}\n"
    return text


@attrs.define(eq=False)
class _OpenFile:
    """A file that is rewritten in place."""

    written: str | None = None
    descriptors: list[int] = attrs.field(factory=list)
    """There are several if tasks still use a file that a cleaner has deleted, or that an earlier
    node created."""

    @property
    def exists(self) -> bool:
        return any(os.fstat(fd).st_nlink for fd in self.descriptors)

    def create(self, path: Path) -> None:
        """Create the file if it is missing."""
        with suppress(FileExistsError):
            self.descriptors.append(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644))
            os.fchmod(self.descriptors[-1], 0o644)  # tasks may run as other users
            self.written = None

    def adopt(self, path: Path) -> None:
        """Keep an earlier node's file up to date too, if it still exists."""
        with suppress(OSError):
            if path.parent.lstat().st_uid != os.geteuid():
                return  # a cleaner removed the directory, and another user has taken its name
            if not any(os.path.samestat(os.fstat(fd), path.lstat()) for fd in self.descriptors):
                self.descriptors.append(os.open(path, os.O_WRONLY | os.O_NOFOLLOW))
                self.written = None

    def write(self, text: str) -> None:
        if text == self.written:
            return
        data = text.encode()
        with suppress(OSError):  # on a full disk, the DNS server still answers
            for fd in self.descriptors:
                os.pwrite(fd, data, 0)
                os.ftruncate(fd, len(data))
            self.written = text

    def close(self) -> None:
        while self.descriptors:
            os.close(self.descriptors.pop())


@attrs.define(eq=False)
class _HostsFile:
    """One hosts file: the fixed lines ``head``, followed by those of ``table`` and the host."""

    name: str
    head: str
    table: HostsTable
    host_entries: list[str]
    users: int = 0
    is_adopted: bool = False
    revision: int | None = None  # that of the table, when the texts were made
    texts: tuple[str, str] = ("", "")
    complete: _OpenFile = attrs.field(factory=_OpenFile)
    partial: _OpenFile = attrs.field(factory=_OpenFile)

    def create(self, directory: Path) -> Path:
        """Create the files that are missing, and return the path of the complete one."""
        self.complete.create(directory / self.name)
        self.partial.create(directory / (self.name + PARTIAL))
        return directory / self.name

    def adopt(self, path: str) -> None:
        self.is_adopted = True
        self.complete.adopt(Path(path))
        self.partial.adopt(Path(path + PARTIAL))

    def write(self, observe: Observe, *, has_dns: bool) -> None:
        """Write the files whose lines have changed."""
        head, table = self.head, self.table
        if self.revision != table.revision:
            tail = host_lines(self.host_entries, head, table.knows)
            beside_dns = table.text_beside_dns(dict.fromkeys(head.lower().split()))
            self.texts = head + table.text() + tail, head + beside_dns + tail
            self.revision = table.revision
            if table.is_truncated:
                LINES.reached(observe)
        complete, partial = self.texts
        self.complete.write(complete)
        self.partial.write(partial if has_dns else complete)


class HostsFiles:
    """The hosts files of one node's tasks. Tasks with equal contents share a file."""

    def __init__(
        self, names: Names, state_dir: Path | None = None, observe: Observe = lambda *event: None
    ) -> None:
        self.without_dns: set[str] = set()
        """The adopted tasks whose DNS server does not answer again yet."""
        self._names = names
        self._observe = observe
        self._directory = TemporaryDirectory(temporary_place(state_dir), is_shared=True)
        self._tables: dict[DnsClient, HostsTable] = {}
        self._clients: dict[str, set[DnsClient]] = {}  # by the id of each of their networks
        self._files: dict[DnsClient, dict[str, _HostsFile]] = {}  # by client, then by `head`
        self._by_task: dict[str, tuple[DnsClient, _HostsFile]] = {}
        self._own: set[str] = set()  # the tasks that have a file to themselves
        self._stale: set[DnsClient] = set()

    def add(self, task: TaskContext, client: DnsClient, former: str = "") -> dict[str, str]:
        """Give a task a current hosts file, and return its environment variables. ``former`` is the
        file that an earlier node gave it."""
        is_own = bool(task.container.hostname) and len(self._own) < OWN_FILES.maximum
        if is_resumed := Path(former).parent.name.startswith(PREFIX):
            is_own = Path(former).name == task.id
        elif task.container.hostname and not is_own:
            OWN_FILES.reached(self._observe)
        head = hosts_file(task, with_hostname=is_own)
        if client not in self._tables:
            self._tables[client], self._files[client] = HostsTable(self._names, client), {}
            for id in client.networks:
                self._clients.setdefault(id, set()).add(client)
        table = self._tables[client]
        name = task.id if is_own else f"{task.id}.shared"
        if head not in self._files[client]:
            self._files[client][head] = _HostsFile(name, head, table, read_host_entries())
        file = self._files[client][head]
        if len(file.host_entries) > HOST_LINES.maximum:
            HOST_LINES.reached(self._observe)
        file.users += 1
        self._by_task[task.id] = client, file
        if is_own:
            self._own.add(task.id)
        try:
            if is_resumed:
                file.adopt(former)
            path = file.create(self._directory.ensure())
            self._write(file)
        except BaseException:
            self.remove(task.id)
            raise
        env = {_variable(name): address for name, address in table.virtual_ips().items()}
        return {HOSTS: str(path), **env}

    def remove(self, task_id: str) -> None:
        """Forget a task, and delete its file unless another task uses it."""
        client, file = self._by_task.pop(task_id)
        self._own.discard(task_id)
        file.users -= 1
        if file.users:
            return
        for one, suffix in ((file.complete, ""), (file.partial, PARTIAL)):
            one.close()
            if self._directory.path is not None:
                (self._directory.path / (file.name + suffix)).unlink(missing_ok=True)
        del self._files[client][file.head]
        if not self._files[client]:
            del self._files[client], self._tables[client]
            for id in set(client.networks):
                self._clients[id].remove(client)
                if not self._clients[id]:
                    del self._clients[id]

    def invalidate(self, keys: Iterable[ChangeKey]) -> None:
        """Mark the current names of these objects as changed in the hosts tables."""
        for key in keys:
            for client in self._clients.get(key[0], ()):
                self._tables[client].invalidate(key, self._names.of(key))
                self._stale.add(client)

    def invalidate_all(self) -> None:
        """Let the next :meth:`write` check every file."""
        self._stale.update(self._files)

    def follow_host(self) -> None:
        """Mark the files as stale that have an earlier version of the host's entries, or that a
        cleaner has deleted."""
        entries = read_host_entries() if self._files else []
        for client, files in self._files.items():
            for file in files.values():
                exists = file.complete.exists and file.partial.exists
                if file.host_entries != entries or not exists:
                    file.host_entries, file.revision = entries, None
                    self._stale.add(client)

    async def write(self) -> None:
        """Write the files whose names have changed, one in each step of the event loop."""
        stale, self._stale = self._stale, set()
        files = [file for client in stale for file in self._files.get(client, {}).values()]
        for file in files:
            if file.users:
                with suppress(OSError):
                    file.create(self._directory.ensure())
                self._write(file)
            await trio.lowlevel.checkpoint()

    def close(self) -> None:
        """Delete all files, unless surviving tasks need them."""
        for file in {file for _, file in self._by_task.values()}:
            file.write(self._observe, has_dns=False)  # with the changes that waited for a batch
            file.complete.close()
            file.partial.close()
        self._by_task.clear()
        self._directory.close()

    def _write(self, file: _HostsFile) -> None:
        file.write(self._observe, has_dns=not (file.is_adopted and self.without_dns))


@lru_cache(maxsize=4096)
def _variable(name: str) -> str:
    return HOST + re.sub(r"\W", "_", name, flags=re.ASCII).upper()
