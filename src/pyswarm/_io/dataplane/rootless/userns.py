"""A user namespace with the networks of one node's tasks, for a node that does not run as root.

A *router namespace* sits between the host and the tasks. Each task has its own namespace, with a
veth pair to the router. The router forwards a task's packets to the other tasks on its networks,
and to the outside through a user-mode network stack (:data:`STACKS`). All other overlay addresses
are local to the router. The mesh accepts connections from tasks there, and connects to tasks, using
sockets from :meth:`UserNamespace.open_socket`.

Methods block for a few milliseconds, and can be called from any thread.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache
from threading import Lock

from pyswarm._io.clock import monotonic
from pyswarm._io.host import fork, system_calls
from pyswarm._io.host.interpreter import Interpreter, find_interpreter, host_environment
from pyswarm._io.host.open_files import restore_limit
from pyswarm._io.host.programs import run_program, source
from pyswarm.errors import FailedPrecondition
from pyswarm.ipam import Subnet

UNSHARE_COMMAND = ("unshare", "--user", "--map-current-user", "--keep-caps", "--net")

STACKS: dict[str, tuple[str, ...]] = {
    "slirp4netns": ("--configure", "--mtu=65520", "--disable-host-loopback", "{pid}", "tap0"),
    "pasta": (
        *("--foreground", "--config-net", "--quiet", "--no-map-gw", "--ns-ifname=tap0"),
        *("-4", "--address=10.0.2.100", "--netmask=24", "--gateway=10.0.2.2"),
        *("-t", "none", "-u", "none", "-T", "none", "-U", "none", "{pid}"),
    ),
}
"""The user-mode network stacks, which connect a network namespace to the host's network without
privileges. The first that is installed is used. Neither reaches the host's loopback addresses."""

# both stacks open it; some hosts, and most containers, deny users access to it
TUN = "/dev/net/tun"

PROBE = """
ip link add one type veth peer name other
nft add table ip probe
echo 1 > /proc/sys/net/ipv4/ip_forward
"""
"""A script that tries every operation that the kernel may refuse, before any task needs it."""

SYSTEM_DIRECTORIES = ":/usr/local/sbin:/usr/sbin:/sbin"
"""The directories that hold ``nft`` on many systems, and that are not in an ordinary user's
``PATH``."""

PROGRAMS = ("unshare", "nsenter", "ip", "nft")

LINK_SUBNET = "169.254.0.0/16"
"""Link-local addresses, at which the router and its tasks reach each other."""

HIDDEN_PORT = 50_053

MTU = 65_520  # safe, because the user-mode stack builds new packets for the host's network

SOCKET_BATCH = 32
"""How many sockets one request opens, so that few clients wait for the keeper process."""

PACKET_BYTES_MAX = 4096

KEEPER_GONE = "the process that keeps them was killed"

ROUTER_SCRIPT = """
ip link set lo up
ip address add {gateway}/32 dev lo
echo 1 > /proc/sys/net/ipv4/ip_forward
echo 0 > /proc/sys/net/ipv4/ip_unprivileged_port_start
nft -f - <<END
table ip pyswarm {{
  set same {{ type ipv4_addr . ipv4_addr; flags interval; }}
  chain leaving {{
    type nat hook postrouting priority srcnat;
    oifname tap0 masquerade
  }}
  chain passing {{
    type filter hook forward priority filter;
    ct state established,related accept
    oifname tap0 accept
    ip saddr . ip daddr @same accept
    reject
  }}
  chain arriving {{
    type filter hook input priority filter;
    ct state established,related accept
    iifname lo accept
    ip saddr . ip daddr @same accept
    reject
  }}
}}
END
"""
"""Sets up the router. A task reaches the outside, and the tasks on its own networks, if both use
their addresses there."""

TASK_SCRIPT = """
ip -batch - <<END
{outer}
END
nsenter "--net=$NAMESPACE" sh -e <<END
echo 0 > /proc/sys/net/ipv4/ip_unprivileged_port_start
ip -batch - <<DONE
{inner}
DONE
nft -f - <<DONE
{hide}
DONE
END
"""

CLEAR_SCRIPT = 'nsenter "--net=$NAMESPACE" ip link delete eth0 || true'
"""Removes the interface that an earlier node gave a task, if the kernel has not done so yet."""

FORGET_SCRIPT = """
ip route delete local {subnet} dev lo table local
nft 'delete element ip pyswarm same {{ {subnet} . {subnet} }}'
"""

STACK_TIMEOUT_S = 5.0  # how long a network stack may take to start
POLL_S = 0.02


def hiding_script(port: int) -> str:
    """Return the nftables script that redirects DNS questions in a task's namespace to the server's
    hidden ``port``, so that the task's program may listen at port 53 itself."""
    return f"""
add table ip pyswarm
flush table ip pyswarm
table ip pyswarm {{
  chain asking {{
    type nat hook output priority -100;
    ip daddr 127.0.0.11 meta l4proto {{ tcp, udp }} th dport 53 dnat to 127.0.0.11:{port}
  }}
}}
"""


def _env() -> dict[str, str]:
    return {**host_environment(), "PATH": os.environ.get("PATH", os.defpath) + SYSTEM_DIRECTORIES}


def _find_program(program: str) -> str:
    """Return the path of a program, or "" if it is not installed."""
    return shutil.which(program, path=_env()["PATH"]) or ""


@cache
def missing() -> str:
    """Return what this host lacks for tasks' networks without root, or "" if nothing."""
    if sys.platform != "linux":
        return "overlay networking needs Linux"
    missing_programs = [program for program in PROGRAMS if not _find_program(program)]
    if missing_programs:
        return f"overlay networking needs root, or the program {missing_programs[0]}"
    if not any(map(_find_program, STACKS)):
        return f"overlay networking needs root, or one of the programs {' and '.join(STACKS)}"
    if not os.access(TUN, os.R_OK | os.W_OK):
        return f"overlay networking needs root, or the right to read and write {TUN}"
    command = [*UNSHARE_COMMAND, "sh", "-ec", PROBE]
    done = run_program(command, env=_env())
    if done.returncode == 0:
        return ""
    return f"overlay networking needs root, or user namespaces: {_refusal(done.stderr)}"


SETTINGS = (
    ("user/max_user_namespaces", "0"),
    ("user/max_net_namespaces", "0"),
    ("kernel/unprivileged_userns_clone", "0"),
    ("kernel/apparmor_restrict_unprivileged_userns", "1"),
)
"""The kernel settings that forbid user namespaces to ordinary users."""


def _refusal(output: str) -> str:
    """Return why the kernel refuses a user namespace: the setting, or else its error message."""
    for name, value in SETTINGS:
        with suppress(OSError), open(f"/proc/sys/{name}", encoding="ascii") as file:
            if file.read().strip() == value:
                return f"the kernel's setting {name.replace('/', '.')} is {value}"
    return output.strip().rpartition("\n")[2] or "the kernel refuses them"


class UserNamespace:
    """The user namespace, its router and its processes, which start when they are first needed."""

    def __init__(self, python: str | None = None) -> None:
        self._python = python  # the executor's interpreter, for a program that has none of its own
        self.owner: int = -1  # a descriptor of the user namespace
        # a descriptor of an earlier node's user namespace, if tasks survived in it
        self._former: list[int] = []
        self._opening = Lock()
        self._request_locks = Lock(), Lock()
        self._connections: tuple[socket.socket, ...] = ()
        self._processes: list[subprocess.Popen[bytes]] = []
        self._spare_sockets: dict[int, list[socket.socket]] = {}
        self._link_subnet = Subnet(LINK_SUBNET)
        self._is_closed = False

    def resume(self, path: str) -> None:
        """Use the user namespace at ``path`` rather than a new one. Call it before :meth:`open`."""
        if not self._former:
            with suppress(OSError):  # the task has ended meanwhile
                self._former.append(os.open(path, os.O_RDONLY))

    def open(self) -> None:
        """Start the processes unless they run; replace a stack that has ended. Raises
        ``OSError``."""
        with self._opening:
            if self._is_closed:
                raise OSError("the node has stopped")
            if not self._processes:
                try:
                    self._start_keeper()
                    self._start_stack()
                except BaseException:
                    self._stop_processes()
                    raise
            elif self._processes[0].poll() is not None:
                raise OSError(KEEPER_GONE)
            elif len(self._processes) == 1 or self._processes[-1].poll() is not None:
                del self._processes[1:]
                self._start_stack()

    # -- tasks

    def plug(
        self,
        networks: Iterable[tuple[str, str]],
        *,
        has_default_route: bool,
        existing: int | None = None,
    ) -> tuple[int, str]:
        """Connect a new network namespace, or the ``existing`` one, to the router. Return its
        descriptor, and the address at which the router reaches it. ``networks`` are the task's
        addresses, each with its subnet."""
        self.open()
        [namespace] = self._request(["new"]) if existing is None else [os.dup(existing)]
        address, gateway = self._link_subnet.allocate(), self._link_subnet.gateway
        veth, networks = _veth_name(address), tuple(networks)
        router_commands = [
            f"link add {veth} mtu {MTU} type veth peer name eth0 mtu {MTU} netns $NAMESPACE",
            f"link set {veth} up",
            f"route add {address} dev {veth}",
            *[f"route replace local {subnet} dev lo table local" for _, subnet in networks],
            *[
                f"route replace {task_address} dev {veth} table local"
                for task_address, _ in networks
            ],
        ]
        task_commands = [
            "link set lo up",
            f"address add {address}/32 dev eth0",
            *[f"address add {task_address}/32 dev eth0" for task_address, _ in networks],
            "link set eth0 up",
            f"route add {gateway} dev eth0",
            *[
                f"route add {subnet} via {gateway} src {task_address}"
                for task_address, subnet in networks
            ],
            *([f"route add default via {gateway}"] if has_default_route else []),
        ]
        subnet_pairs = ", ".join(f"{subnet} . {subnet}" for _, subnet in networks)
        script = TASK_SCRIPT.format(
            outer="\n".join(router_commands),
            inner="\n".join(task_commands),
            hide=hiding_script(HIDDEN_PORT),
        )
        if existing is not None:
            script = CLEAR_SCRIPT + script
        if subnet_pairs:
            script += f"nft 'add element ip pyswarm same {{ {subnet_pairs} }}'\n"
        try:
            self._request(["run", script], namespace)
        except BaseException:
            self.unplug(namespace, address)
            raise
        return namespace, address

    def unplug(self, namespace: int, address: str) -> None:
        """Remove the veth pair of an ended task; the kernel removes its routes."""
        os.close(namespace)
        with suppress(OSError):
            self._request(["run", f"ip link delete {_veth_name(address)}\n"])
        self._link_subnet.release(address)

    def forget(self, subnet: str) -> None:
        """Remove the routes of a network that is gone, since another may get its addresses."""
        with suppress(OSError):
            self._request(["run", FORGET_SCRIPT.format(subnet=subnet)])

    # -- sockets

    def open_socket(self, kind: int, namespace: int | None = None) -> socket.socket:
        """Open an IPv4 socket in the router namespace, or in a task's namespace. Raises
        ``OSError``."""
        self.open()
        if namespace is not None:
            return self._sockets(kind, 1, namespace)[0]
        with self._opening:
            spares = self._spare_sockets.setdefault(kind, [])
            if not spares:
                spares += self._sockets(kind, SOCKET_BATCH)
            return spares.pop()

    def _sockets(self, kind: int, count: int, *namespace: int) -> list[socket.socket]:
        descriptors = self._request(["open", int(kind), count], *namespace, line=1)
        return [fork.close_on_fork(socket.socket(fileno=descriptor)) for descriptor in descriptors]

    # -- processes

    def close(self) -> None:
        """End the processes; the kernel removes the namespaces."""
        with self._opening:
            self._is_closed = True
            while self._former:
                os.close(self._former.pop())
            self._stop_processes()

    def _stop_processes(self) -> None:
        for sock in (
            *self._connections,
            *[spare for spares in self._spare_sockets.values() for spare in spares],
        ):
            sock.close()
        self._spare_sockets.clear()
        while self._processes:
            with self._processes.pop() as process:
                process.kill()
        if self.owner >= 0:
            os.close(self.owner)
            self.owner = -1

    def _interpreter(self) -> Interpreter:
        with suppress(FailedPrecondition):
            return find_interpreter()
        try:
            return find_interpreter(self._python)
        except FailedPrecondition as error:
            raise OSError(f"{error.message}; {error.hint}") from None

    def _start_keeper(self) -> None:
        python = self._interpreter()
        pairs = [fork.socket_pair(socket.SOCK_SEQPACKET) for _ in range(2)]
        program = source("pyswarm._io.dataplane.rootless.keeper")
        command = python.helper_command("-c", program, *map(str, self._former))
        keeper = subprocess.Popen(
            command if self._former else [*UNSHARE_COMMAND, *command],
            pass_fds=self._former,
            stdin=pairs[0][1].fileno(),
            stdout=pairs[1][1].fileno(),
            stderr=subprocess.DEVNULL,
            env=python.environment({"PATH": _env()["PATH"]}),
            start_new_session=True,
        )
        self._processes.append(keeper)
        restore_limit(keeper.pid)
        self._connections = tuple([ours for ours, _ in pairs])
        for _, theirs in pairs:
            theirs.close()
        self._request(["run", ROUTER_SCRIPT.format(gateway=self._link_subnet.gateway)])
        self.owner = os.open(f"/proc/{keeper.pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)

    def _start_stack(self) -> None:
        """Start the user-mode network stack, and wait for its default route."""
        name = next(filter(_find_program, STACKS))
        stack = subprocess.Popen(
            [
                _find_program(name),
                *[word.format(pid=self._processes[0].pid) for word in STACKS[name]],
            ],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._processes.append(stack)
        guarded = system_calls.pidfd_open(stack.pid)
        try:
            self._request(["guard"], guarded)
        finally:
            os.close(guarded)
        deadline = monotonic() + STACK_TIMEOUT_S
        while not self._has_default_route():
            if stack.poll() is not None or monotonic() > deadline:
                stack.kill()  # the next task starts another
                stack.wait()
                raise OSError(f"{name} found no default route on this host")
            time.sleep(POLL_S)

    def _has_default_route(self) -> bool:
        try:
            self._request(["run", "ip route show default | grep -q .\n"])
        except OSError:
            return False
        return True

    def _request(self, request: Sequence[object], *descriptors: int, line: int = 0) -> list[int]:
        """Send the keeper a request; return the descriptors of its answer."""
        with self._request_locks[line]:
            if self._is_closed and line:
                raise OSError("the node has stopped")
            socket.send_fds(self._connections[line], [json.dumps(request).encode()], descriptors)
            answer, received, _, _ = socket.recv_fds(
                self._connections[line], PACKET_BYTES_MAX, SOCKET_BATCH
            )
        for descriptor in received:
            os.set_inheritable(descriptor, False)  # recv_fds ignores MSG_CMSG_CLOEXEC
        error = json.loads(answer) if answer else KEEPER_GONE
        if error:
            raise OSError(f"networks of tasks: {error}")
        return list(received)


def _veth_name(address: str) -> str:
    """Return the name of the router's end of a task's veth pair."""
    return "t" + address.removeprefix("169.254.")
