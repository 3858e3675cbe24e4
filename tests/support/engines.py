"""Private container engines for tests: dockerd and Podman's service, in temporary directories.

Both need root and their programs, which ``.ci/run`` installs. A test whose engine is unavailable is
skipped with the reason. Nothing is pulled from the internet: the only image is built from Debian's
``busybox-static``, and requests to registries outside loopback go to a closed port.

By default, dockerd runs without its firewall and with the ``vfs`` storage driver, which also works
inside a container. ``is_stock=True`` restores its defaults. ``PYSWARM_TEST_ENGINES`` changes
all engines of a run: ``stock`` gives them their default storage and firewall. ``next`` adds the
image store and the minimum API version of Docker 29, and needs Docker 28.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import subprocess
import tarfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from signal import SIGKILL
from tempfile import TemporaryDirectory

import attrs
import pytest
import trio

from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal, NoSuchObject
from pyswarm.errors import SwarmError

IMAGE = "localhost/busybox:latest"
NAMES = ("docker", "podman")
NAMES_AS_PARAMS = [NAMES[0], *(pytest.param(one, marks=pytest.mark.long) for one in NAMES[1:])]
"""For fixtures: the default run uses the first engine, and the ``long`` set the others."""
PROFILE = os.environ.get("PYSWARM_TEST_ENGINES", "")
assert PROFILE in ("", "stock", "next"), PROFILE
PATIENCE_S = 120.0
NOWHERE = "http://127.0.0.1:9"
APPLETS = (
    "sh true false cat echo ls sleep stat touch test pwd id env kill ps mount mkdir httpd hostname "
    "ip wget nslookup stty"
)
PODMAN = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
init_path = "/usr/bin/tini-static"
events_logger = "file"
lock_type = "file"
conmon_path = ["{prefix}/bin/conmon"]
helper_binaries_dir = ["{prefix}/lib/podman", "{prefix}/libexec/podman", "{prefix}/bin"]
[network]
network_config_dir = "{directory}/networks"
"""
"""Keeps Podman's locks and networks apart from the host's. Its helper programs are found next to
it, so only ``podman`` itself must be on ``PATH``, and it may be a link into a conda environment."""
ROOTLESS = """
chown -R nobody "$0"; export XDG_RUNTIME_DIR="$0"
exec setpriv --reuid=nobody --regid=nogroup --clear-groups "$@"
"""
WATCHDOG = 'read -r _; kill -TERM "$0"; kill -CONT "$0"'
"""Stops an engine when its standard input closes, as it does when the test run is killed. A
parent-death signal would also fire when the thread that started the engine ends."""
SUBORDINATES = ("/etc/subuid", "/etc/subgid")


@attrs.define(eq=False)
class EngineProcess:
    """One engine process. Its state survives ``kill`` and another ``start``."""

    name: str
    directory: Path
    has_network: bool = False
    """Whether the engine has a bridge, in its own network namespace. For dockerd only."""
    process: subprocess.Popen[bytes] | None = None
    options: tuple[str, ...] = ()
    """Additional command line arguments."""
    is_rootless: bool = False
    """Whether the engine runs as ``nobody``, which needs a private mount namespace. Podman only."""
    is_stock: bool = False
    """Whether dockerd has its default firewall, bridge and storage. Without ``has_network``, it
    changes the caller's network namespace, which must therefore be one that the test has made."""
    _watchdog: subprocess.Popen[bytes] | None = attrs.field(default=None, init=False)

    @property
    def address(self) -> str:
        return f"unix://{self.directory}/engine.sock"

    def start(self) -> None:
        env = {name: text for name, text in os.environ.items() if not name.startswith("DOCKER_")}
        env |= {"HTTP_PROXY": NOWHERE, "HTTPS_PROXY": NOWHERE, "NO_PROXY": "127.0.0.1,localhost"}
        if self.name == "podman":
            env |= self._configure_podman()
        elif PROFILE == "next":
            env["DOCKER_MIN_API_VERSION"] = "1.44"
        elif not self.is_stock:  # Docker 29 accepts the older versions only on request
            env["DOCKER_MIN_API_VERSION"] = "1.24"
        with (self.directory / "log").open("ab") as log:
            self.process = subprocess.Popen(
                self._command(),
                cwd=self.directory,  # Podman's monitor leaves a file `oom` there
                env=env,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._stop_watchdog()
        self._watchdog = subprocess.Popen(
            ["sh", "-c", WATCHDOG, str(self.process.pid)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        until = time.monotonic() + PATIENCE_S
        while not self._answers():
            assert self.process.poll() is None and time.monotonic() < until, self.log()
            time.sleep(0.05)

    def _configure_podman(self) -> dict[str, str]:
        """Write Podman's settings, and return the environment variables that select them."""
        settings = self.directory / ".config/containers"
        (settings / "registries.conf.d").mkdir(parents=True, exist_ok=True)
        prefix = Path(shutil.which("podman") or "").resolve().parents[1]
        for name, text in {
            "containers.conf": PODMAN.format(prefix=prefix, directory=self.directory),
            # The build of conda-forge reads only drop-in files, and not registries.conf itself.
            "registries.conf.d/a.conf": '[[registry]]\nlocation = "127.0.0.1"\ninsecure = true\n',
            "policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
        }.items():
            (settings / name).write_text(text)
        return {"HOME": str(self.directory), "CONTAINERS_CONF": f"{settings}/containers.conf"}

    def _stop_watchdog(self) -> None:
        if self._watchdog is not None:
            self._watchdog.kill()
            self._watchdog.communicate()
            self._watchdog = None

    @property
    def beside(self) -> tuple[str, ...]:
        """The prefix that runs a command in the engine's network namespace."""
        assert self.process is not None
        return ("nsenter", "-t", str(self.process.pid), "-n") if self.has_network else ()

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")[-3000:]

    def _command(self) -> list[str]:
        root = self.directory
        storage = () if self.is_stock or PROFILE else ("--storage-driver=vfs",)
        if self.name == "docker":
            has_firewall = self.is_stock or PROFILE
            # dockerd sets the FORWARD policy only if it finds forwarding off, as after a boot.
            boot = 'ip link set lo up; echo 0 > /proc/sys/net/ipv4/ip_forward; exec "$@"'
            return [
                *(("unshare", "-n", "sh", "-c", boot, "sh") if self.has_network else ()),
                *("dockerd", *(() if self.has_network or self.is_stock else ("--bridge=none",))),
                *(() if has_firewall else ("--iptables=false", "--ip6tables=false")),
                *(("--feature=containerd-snapshotter=true",) if PROFILE == "next" else ()),
                *(*storage, f"--data-root={root}/data", f"--exec-root={root}/run"),
                *(f"--pidfile={root}/pid", "-H", self.address, *self.options),
            ]
        return [
            *(("sh", "-c", ROOTLESS, str(root)) if self.is_rootless else ()),
            *("podman", "--root", f"{root}/data", "--runroot", f"{root}/run"),
            # Otherwise all engines share their events.
            *(() if self.is_rootless else ("--tmpdir", f"{root}/tmp")),
            *(*storage, "system", "service", "--time", "0", self.address),
        ]

    def _answers(self) -> bool:
        try:
            self.ask("GET", "/info")
        except SwarmError:
            return False
        return True

    def ask(self, method: str, path: str, query: object = None, body: object = None) -> object:
        """Send one request, in a new event loop."""
        client = EngineClient(EngineAddress(self.address))
        # The containerd image store compresses an imported image, which can take minutes.
        ask = partial(client.ask, method, path, query, body, timeout_s=300)
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(trio.run, ask).result()

    def containers(self) -> list[dict[str, object]]:
        """Return all containers, including stopped ones."""
        found = self.ask("GET", "/containers/json", {"all": True})
        return found if isinstance(found, list) else []

    def clear(self) -> None:
        """Remove all containers."""
        for one in self.containers():
            self.remove(str(one["Id"]))

    def remove(self, id: str) -> None:
        """Remove a container if it exists.

        Retry while the engine refuses because it is stopping.
        """
        until = time.monotonic() + PATIENCE_S
        while True:
            try:
                self.ask("DELETE", f"/containers/{id}", {"force": True, "v": True})
                return
            except NoSuchObject:
                return
            except EngineRefusal:
                if time.monotonic() > until:
                    raise
                time.sleep(0.05)

    def load_busybox(self) -> None:
        query = {"fromSrc": "-", "repo": IMAGE.partition(":")[0], "tag": "latest"}
        self.ask("POST", "/images/create", query, busybox())

    def kill(self) -> None:
        """Kill the engine as in a crash. Its containers keep running."""
        assert self.process is not None
        self._stop_watchdog()
        self.process.kill()
        self.process.wait()
        below = self.directory / "run/containerd/containerd.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(below.read_text()), SIGKILL)
            below.unlink()  # an unreaped process looks alive to the next dockerd
        with suppress(FileNotFoundError):  # a clean stop would remove the pid file
            (self.directory / "pid").unlink()

    def stop(self) -> None:
        if self.process is None or self.process.poll() is not None:
            self._stop_watchdog()
            return
        try:
            self.clear()
        finally:
            self.process.terminate()
            self._stop_watchdog()
            self.process.wait()
            if self.is_rootless:
                self._end_rootless()

    def _end_rootless(self) -> None:
        """Kill rootless Podman's service, and the pause process that holds its namespaces."""
        assert self.process is not None
        holder = self.directory / "libpod/tmp/pause.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(holder.read_text()), SIGKILL)
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, SIGKILL)


def busybox() -> bytes:
    """Return a root file system with busybox and its applets, as a tar archive."""
    program = shutil.which("busybox")
    assert program is not None
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name in ("bin", "etc"):  # dockerd would create them accessible only to root
            folder = tarfile.TarInfo(name)
            folder.type, folder.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(folder)
        tar.add(program, "bin/busybox")
        for name in APPLETS.split():
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
        for name, text in {
            "etc/passwd": "root:x:0:0:root:/:/bin/sh\nguest:x:1000:1000:guest:/:/bin/sh\n",
            "etc/group": "root:x:0:\nguest:x:1000:\n",
        }.items():
            file = tarfile.TarInfo(name)
            file.size = len(text)
            tar.addfile(file, io.BytesIO(text.encode()))
        tmp = tarfile.TarInfo("tmp")
        tmp.type, tmp.mode = tarfile.DIRTYPE, 0o1777
        tar.addfile(tmp)
    return out.getvalue()


@cache
def missing(name: str) -> str:
    """Return why this engine is unavailable, or "" if it is available."""
    if os.geteuid() != 0:
        return f"{name} is started by root alone"
    needed = ["dockerd" if name == "docker" else "podman", "runc", "busybox"]
    absent = [program for program in needed if shutil.which(program) is None]
    return f"{', '.join(absent)} not installed" if absent else ""


@contextmanager
def engine(
    name: str,
    *,
    has_network: bool = False,
    is_rootless: bool = False,
    is_stock: bool = False,
    options: tuple[str, ...] = (),
) -> Iterator[EngineProcess]:
    """Yield a running engine with :data:`IMAGE`, or skip the test if it cannot run containers."""
    if reason := missing(name):
        pytest.skip(reason)
    with TemporaryDirectory(prefix=f"pyswarm-{name}-", ignore_cleanup_errors=True) as directory:
        one = EngineProcess(
            name,
            Path(directory),
            has_network,
            options=options,
            is_rootless=is_rootless,
            is_stock=is_stock,
        )
        try:
            if is_rootless:
                give_subordinates(one.directory / "ids")
            one.start()
            one.load_busybox()
            if reason := _refuses_to_run(one):
                pytest.skip(f"{name} runs no containers here: {reason}")
            yield one
        finally:
            one.stop()
            for place in SUBORDINATES if is_rootless else ():
                subprocess.run(["umount", "-l", place], check=False)
            unmount(directory)


def give_subordinates(file: Path) -> None:
    """Give ``nobody`` subordinate ids, within this test run's mount namespace."""
    file.write_text("nobody:200000:65536\n")
    for place in SUBORDINATES:
        subprocess.run(["mount", "--bind", file, place], check=True)


def unmount(directory: str) -> None:
    """Unmount what a killed engine left behind, so that its directory can be removed."""
    places = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
    for place in reversed([place for place in places if place.startswith(f"{directory}/")]):
        subprocess.run(["umount", "-l", place], check=False)


def _refuses_to_run(one: EngineProcess) -> str:
    """Return why the engine cannot run containers, as happens inside a container, or ""."""
    body = {"Image": IMAGE, "Cmd": ["true"], "HostConfig": {"NetworkMode": "none"}}
    made = json.loads(json.dumps(one.ask("POST", "/containers/create", None, body)))
    try:
        one.ask("POST", f"/containers/{made['Id']}/start")
        one.ask("POST", f"/containers/{made['Id']}/wait")
    except SwarmError as error:
        if "not permitted" not in str(error) and "denied" not in str(error):
            raise
        return str(error)
    finally:
        one.remove(made["Id"])
    return ""
