"""``pyswarm daemon``: a host, its control socket and the Engine API, until a signal ends them.

SIGTERM, SIGINT and SIGQUIT end the process cleanly: it takes no more requests, its node's tasks end
within their grace periods, and its sockets are removed. After a crash or ``kill -9``, the next
process continues from the state directory.
"""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import attrs
import trio

from pyswarm._api.control.server import MakeCluster
from pyswarm._api.daemon.control import serving
from pyswarm._api.daemon.host import Host, HostConfig, open_host
from pyswarm._api.daemon.paths import CONTROL, CONTROL_ADDRESS, api_socket
from pyswarm._io.failures.errorgroups import plain_errors
from pyswarm._io.host import open_files, private_paths
from pyswarm._io.host.paths import exists
from pyswarm._io.net.listener import parse_address
from pyswarm._io.net.tls_server import TlsFiles, verifying_context
from pyswarm._io.observe import log_event
from pyswarm._io.registry.client import LOOPBACK, RegistryClient
from pyswarm.errors import InvalidArgument
from pyswarm.storage.files import SystemFiles, replace_file

DASHBOARD_URL_FILE = "page-address"
"""The file in the state directory that holds the dashboard's address, if that contains a token."""

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
IGNORED_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""Operators and logrotate send these to reload a daemon or reopen its log; this daemon has neither
a configuration file nor a log file."""


@attrs.frozen(kw_only=True)
class DaemonConfig:
    """The settings of a daemon."""

    host: HostConfig
    addresses: Sequence[str] = ()
    """Where the Engine API is served: ``unix:///path.sock``, ``tcp://127.0.0.1:2375``."""
    read_only_addresses: Sequence[str] = ()
    """Where only the API's lists, inspection and events are served."""
    tls: TlsFiles | None = None
    """If given, the API's TCP addresses use TLS and require a client certificate."""
    insecure_registries: Sequence[str] = ()
    """The hosts and networks, besides loopback, whose registries need no verified TLS."""
    control: Path | None = None
    """The control socket; None: ``control.sock`` in the state directory."""
    beside: str = ""
    """The container engine for requests outside swarm mode: ``unix:///run/docker.sock``."""
    web: str = ""
    """Where the dashboard and the metrics are served: ``127.0.0.1:8090``; "" for nowhere."""
    web_certificate: tuple[Path, Path] | None = None
    """The dashboard's certificate and key; with None, a self-signed certificate is used if TLS is
    needed."""


def _record_control_socket(control: Path, state_dir: Path) -> None:
    """Let :func:`control_socket` find the socket."""
    file = state_dir / CONTROL_ADDRESS
    with suppress(OSError):  # a full disk must not keep the daemon from starting
        file.unlink(missing_ok=True)
        if control != state_dir / CONTROL:
            file.write_bytes(os.fsencode(control.absolute()))


async def run_daemon(config: DaemonConfig, make_cluster: MakeCluster) -> None:
    """Run until a signal arrives, then stop gracefully.

    Raises ``DirectoryInUse`` (another daemon), ``InvalidArgument``, ``AlreadyExists`` and
    ``Unavailable`` (an address), before anything runs.
    """
    tls = None if config.tls is None else verifying_context(config.tls)
    control = config.control or config.host.state_dir / CONTROL
    config = attrs.evolve(config, addresses=_checked_addresses(config, control))
    registries = RegistryClient(insecure=(*LOOPBACK, *config.insecure_registries))
    # Without an engine, images are names of programs on the host, which no registry knows.
    host_config = attrs.evolve(config.host, images=registries) if config.beside else config.host
    name = config.host.name or socket.gethostname()
    with (
        trio.open_signal_receiver(*SIGNALS, *IGNORED_SIGNALS) as signals,
        plain_errors(),
        ExitStack() as lifetime,
        ExitStack() as startup,
    ):
        open_files.raise_limit()  # the limits on connections and logs exceed the usual one
        lifetime.callback(open_files.release_limit)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)  # the parent may have blocked them
        startup.enter_context(private_paths.opening_sockets())
        async with (
            open_host(host_config) as host,
            serving(host, control, make_cluster),
            trio.open_nursery() as nursery,
        ):
            from pyswarm._api.docker_server.server import serve

            serve_engine = partial(
                serve,
                images=registries,
                beside=config.beside,
                read_only_addresses=config.read_only_addresses,
                tls=tls,
            )
            await nursery.start(serve_engine, host, config.addresses)
            startup.close()
            _record_control_socket(control, config.host.state_dir)
            dashboard_address = await nursery.start(_serve_dashboard, host, config, make_cluster)
            log_event(
                name,
                "daemon.ready",
                "info",
                {
                    "state": str(host.state().state),
                    "control": str(control),
                    "engine": " ".join(config.addresses),
                    "web": dashboard_address,
                },
            )
            notify("READY=1")
            async for number in signals:
                fields = {"signal": signal.Signals(number).name}
                if number in SIGNALS:
                    log_event(name, "daemon.stops", "info", fields)
                    break
                log_event(name, "daemon.signal-ignored", "info", fields)
            notify("STOPPING=1")
            nursery.cancel_scope.cancel()
    log_event(name, "daemon.stopped", "info", {})


def _checked_addresses(config: DaemonConfig, control: Path) -> Sequence[str]:
    """Check all addresses of the Engine API, and return the writable ones.

    The result includes the socket for ``pyswarm exec`` and for tasks that mount Docker's socket.
    Raises ``InvalidArgument``.
    """
    tls = config.tls is not None
    addresses = (*config.addresses, *config.read_only_addresses)
    endpoints = [parse_address(address, tls=tls) for address in addresses]
    if tls and all(endpoint.path for endpoint in endpoints):
        raise InvalidArgument(
            "TLS applies only to tcp:// addresses of the Engine API, but none was given",
            hint="add an address such as tcp://0.0.0.0:2376, or remove the TLS options",
        )
    return list(dict.fromkeys([*config.addresses, f"unix://{api_socket(control.absolute())}"]))


async def _serve_dashboard(
    host: Host,
    config: DaemonConfig,
    make_cluster: MakeCluster,
    *,
    task_status: trio.TaskStatus[str],
) -> None:
    """Serve the dashboard, and report the path of the file that contains its secret URL."""
    if not config.web:
        task_status.started("")
        return
    from pyswarm._api.web import options, served

    web_options = options(config.web, certificate=config.web_certificate)
    file = config.host.state_dir / DASHBOARD_URL_FILE
    if exists(file):  # keep links and scrapes valid
        web_options = attrs.evolve(
            web_options, token=file.read_text().rstrip("/\n").rpartition("/")[2]
        )
    async with served(lambda: make_cluster(host.member()), web_options) as dashboard:
        replace_file(SystemFiles(), file, f"{dashboard.url}\n".encode())
        task_status.started(f"see {file}")
        await trio.sleep_forever()


def notify(text: str) -> None:
    """Notify systemd of readiness (``Type=notify``), if it asks for that."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    address = "\0" + path[1:] if path.startswith("@") else path
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        try:
            sock.sendto(text.encode(), address)
        except OSError as problem:
            log_event("daemon", "daemon.unnotified", "warning", {"problem": str(problem)})
