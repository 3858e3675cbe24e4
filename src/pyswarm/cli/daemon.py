"""``pyswarm daemon``: converts the options to a configuration, and logs to standard error."""

from __future__ import annotations

import logging
import shlex
from collections.abc import Callable, Mapping
from importlib import import_module
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import click
import trio

from pyswarm._api.daemon import HostConfig
from pyswarm._api.daemon.paths import CONTROL
from pyswarm._api.daemon.process import DaemonConfig, run_daemon
from pyswarm._core.agent import Executor
from pyswarm._core.backups.policy import BackupPolicy
from pyswarm._io.clock import OWN_PROCESS_HINT, LagMonitor
from pyswarm._io.host.paths import absolute_socket_path, checked_path
from pyswarm._io.net.addresses import publish_address
from pyswarm._io.net.tls_server import TlsFiles
from pyswarm._io.observe import JsonFormatter
from pyswarm._runtime.backups.object_store import BackupLocation, as_policy
from pyswarm._runtime.bootstrap import with_checked_plugins
from pyswarm._runtime.tls import TlsNetwork
from pyswarm.cli.backups import backup_secrets
from pyswarm.cli.options import pairs
from pyswarm.cluster import Cluster
from pyswarm.executors import Image
from pyswarm.model import GenericResource
from pyswarm.model.parse import parse_bytes, parse_cpus
from pyswarm.model.resources import NANO
from pyswarm.model.strings import trimmed

LOG_FORMAT = "%(asctime)s %(levelname)s %(message)s"
PLUGIN_OPTIONS = ("admission", "filters", "strategy", "ipam", "secret_drivers", "external_ca")
TLS_OPTIONS = ("tlsverify", "tlscacert", "tlscert", "tlskey")


def resources(given: tuple[str, ...]) -> tuple[GenericResource, ...]:
    """Parse ``gpu=2``, a count, and ``gpu=A``, a name. Raises ``click.BadParameter``."""
    by_kind: dict[str, GenericResource] = {}
    for text in given:
        kind, _, value = text.partition("=")
        existing = by_kind.get(kind)
        is_count = value.isascii() and value.isdigit()
        if not kind or not value or (existing is not None and (is_count or existing.count)):
            raise click.BadParameter(
                f"{text!r}: expected a single count such as gpu=2, or gpu=NAME for each "
                "named resource",
                param_hint="--generic-resource",
            )
        if is_count:
            by_kind[kind] = GenericResource(kind, count=int(value))
        else:
            names = existing.names if existing is not None else ()
            by_kind[kind] = GenericResource(kind, names=(*names, value))
    return tuple(by_kind.values())


def images(given: tuple[str, ...]) -> dict[str, Image]:
    """Parse images such as ``nginx=sleep infinity``. Raises ``click.BadParameter``."""
    by_name = {}
    for text in given:
        name, equals, command = text.partition("=")
        try:
            if not name or not equals:
                raise ValueError("NAME=COMMAND")
            by_name[name] = Image(command=tuple(shlex.split(command)))
        except ValueError as problem:
            raise click.BadParameter(f"{text!r}: {problem}", param_hint="--image") from None
    return by_name


def registries(given: tuple[str, ...]) -> tuple[str, ...]:
    """Parse registries' hosts and networks. Raises ``click.BadParameter``."""
    hosts = tuple(text.strip().lower().rpartition("://")[2].rstrip("/") for text in given)
    for text, host in zip(given, hosts, strict=True):
        try:
            if "/" in host or not host:
                ip_network(host, strict=False)
        except ValueError:
            problem = f"{text!r}: expected HOST, HOST:PORT or a network such as 10.1.0.0/16"
            raise click.BadParameter(problem, param_hint="--insecure-registry") from None
    return hosts


def load_plugins(name: str) -> dict[str, object]:
    """Import a module, and return the node options that it defines, checked."""
    try:
        module = import_module(name)
    except ImportError as error:
        problem = f"{error}; install the module, or add its directory to PYTHONPATH"
        raise click.BadParameter(problem, param_hint="--plugins") from None
    plugins = {key: getattr(module, key) for key in PLUGIN_OPTIONS if hasattr(module, key)}
    if not plugins:
        problem = f"{name} defines none of {', '.join(PLUGIN_OPTIONS)}"
        raise click.BadParameter(problem, param_hint="--plugins")
    if "external_ca" in plugins:
        plugins["network"] = TlsNetwork(external_ca=plugins.pop("external_ca"))
    with_checked_plugins(plugins)
    return plugins


def backup_policy(location: str | None, secret_file: str | None) -> BackupPolicy | None:
    """Return the checked policy for ``--backup``, if it was given."""
    if location is None:
        if secret_file is not None:
            raise click.UsageError("a daemon takes --secret-file only together with --backup")
        return None
    return BackupLocation(as_policy(location, backup_secrets(secret_file))).policy


def tls_files(options: Mapping[str, Any]) -> TlsFiles | None:
    """Return the files that the TLS options name, if any. Raises ``click.UsageError``."""
    missing = [f"--{name}" for name in TLS_OPTIONS if not options[name]]
    if len(missing) == len(TLS_OPTIONS):
        return None
    if missing:
        raise click.UsageError(
            "the Engine API uses TLS only with verified client certificates, which needs "
            f"--tlsverify, --tlscacert, --tlscert and --tlskey; add {', '.join(missing)}"
        )
    return TlsFiles(ca=options["tlscacert"], certificate=options["tlscert"], key=options["tlskey"])


def capacity(options: Mapping[str, Any]) -> tuple[float | None, int | None]:
    """Return the CPUs and the bytes of memory that the node offers, where the options set them."""
    cpus = None if options["cpus"] is None else parse_cpus(options["cpus"]) / NANO
    memory = None if options["memory"] is None else parse_bytes(options["memory"])
    for option, amount in (("--cpus", cpus), ("--memory", memory)):
        if amount is not None and amount <= 0:
            raise click.BadParameter("it must be greater than 0", param_hint=option)
    return cpus, memory


def executor_maker(
    state_dir: Path,
    generic: tuple[GenericResource, ...],
    images: Mapping[str, Image],
    engine: str = "",
    live_restore: bool = False,
    cpus: float | None = None,
    memory_bytes: int | None = None,
    plugin_services: bool = False,
    pull_idle_timeout: str | None = None,
    fail_stuck_starts: bool = False,
) -> Callable[[], Executor]:
    """Return a function that creates the executor of each of the daemon's nodes."""
    if plugin_services and not engine:
        raise click.UsageError("--plugin-services installs Docker plug-ins, so it needs --engine")
    if pull_idle_timeout and not engine:
        raise click.UsageError("--pull-idle-timeout applies to images, so it needs --engine")
    if engine and live_restore:
        raise click.UsageError(
            "--live-restore applies only to process tasks, so it cannot be used with --engine"
        )
    if engine:
        from pyswarm._io.docker_client import find_engine
        from pyswarm.executors.container import ContainerExecutor
        from pyswarm.executors.container.pulls import stall_seconds

        address, stall_s = find_engine(engine), stall_seconds(pull_idle_timeout or None)
        return lambda: ContainerExecutor(
            address,
            cpus=cpus,
            memory_bytes=memory_bytes,
            generic=generic,
            plugin_services=plugin_services,
            pull_idle_timeout=stall_s,
            fail_stuck_starts=fail_stuck_starts,
        )

    def make() -> Executor:
        from pyswarm.executors import ProcessExecutor

        return ProcessExecutor(
            state_dir / "tasks",
            cpus=cpus,
            memory_bytes=memory_bytes,
            generic=generic,
            images=images,
            live_restore=live_restore,
            fail_stuck_starts=fail_stuck_starts,
        )

    return make


def run(options: dict[str, Any]) -> None:
    """Run the daemon until a signal ends it."""
    if options["host"] or options["read_only_host"] or options["engine"] or options["web"]:
        # A missing extra is reported before any change.
        import_module("pyswarm._api.docker_server")
    level = logging.DEBUG if options["debug"] else logging.INFO
    handler = logging.StreamHandler()
    handler.setFormatter(JsonFormatter() if options["log_json"] else logging.Formatter(LOG_FORMAT))
    logging.basicConfig(level=level, handlers=[handler])
    LagMonitor.hint = OWN_PROCESS_HINT
    state_dir = checked_path(options["state_dir"], "--state-dir")
    generic = resources(options["generic_resource"])
    name = trimmed(options["hostname"])
    if name == "":
        raise click.BadParameter("it must not be empty", param_hint="--hostname")
    engine, named_images = options["engine"] or "", images(options["image"])
    if (publish_addr := trimmed(options["publish_addr"])) is not None:
        publish_address(publish_addr)  # a mistake stops the daemon now, and not its later node
    host = HostConfig(
        state_dir=state_dir,
        executor=executor_maker(
            state_dir,
            generic,
            named_images,
            engine,
            options["live_restore"],
            *capacity(options),
            options["plugin_services"],
            options["pull_idle_timeout"],
            options["fail_stuck_starts"],
        ),
        name=name,
        labels=pairs(options["label"], "--label"),
        tune_gc=True,
        publish_addr=publish_addr,
        plugins=load_plugins(options["plugins"]) if options["plugins"] else {},
        backup=backup_policy(options["backup"], options["secret_file"]),
    )
    cert, key = options["web_cert"], options["web_key"]
    if (cert is None) != (key is None):
        raise click.UsageError("--web-cert and --web-key must be given together")
    # Use the path as it was given: resolving symbolic links could make it too long for a socket.
    control = options["control"] or options["state_dir"] / CONTROL
    config = DaemonConfig(
        host=host,
        addresses=options["host"],
        read_only_addresses=options["read_only_host"],
        tls=tls_files(options),
        insecure_registries=registries(options["insecure_registry"]),
        control=Path(absolute_socket_path(control, "--control")),
        beside=engine,
        web=options["web"] or "",
        web_certificate=(cert, key) if cert is not None else None,
    )
    trio.run(run_daemon, config, Cluster)
