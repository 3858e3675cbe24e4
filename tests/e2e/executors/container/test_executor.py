"""The container executor on real engines: conformance, failures and recovery."""

from __future__ import annotations

import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from itertools import count
from pathlib import Path

import attrs
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from e2e.container_crash_points import NODE, outlive, task as task_on_networks
from pyswarm import Healthcheck
from pyswarm._core.agent import Exited, TaskFailed, TaskFile, TemporaryFailure, task_context
from pyswarm._core.agent.abilities import Execution
from pyswarm._io.docker_client import EngineClient, engine as client, find_engine
from pyswarm.errors import Unavailable
from pyswarm.executors.container import ContainerExecutor, executor as container_executor, watch
from pyswarm.executors.container.container import TaskContainer
from pyswarm.executors.container.leftovers import Leftovers
from pyswarm.executors.container.states import SIZE, libc
from pyswarm.executors.directories import MEMORY_PLACE
from pyswarm.model import ContainerSpec, Mount, Task, TaskSpec
from pyswarm.model.engine import Command
from pyswarm.model.resources import Limits, ResourceRequirements
from pyswarm.model.specs import (
    DNSConfig,
    NetworkAttachmentConfig,
    Privileges,
    TmpfsOptions,
    Ulimit,
    VolumeOptions,
)
from pyswarm.model.states import MountType
from pyswarm.testing.executors import (
    EXECUTOR_CHECKS,
    Bench,
    Check,
    ShellBehaviours,
    check_name,
    run_check,
)
from pyswarm.testing.programs import PROGRAM_CHECKS
from support.engines import IMAGE, NAMES_AS_PARAMS, EngineProcess, engine

pytestmark = pytest.mark.release

ALL = os.environ.get("ENGINE_CHECKS") == "all"
"""Whether both engines run every check. By default, Docker runs the quick ones and Podman a few."""

CHECKS = (*EXECUTOR_CHECKS, *PROGRAM_CHECKS)
SLOW = ("refuses_what_it_cannot_give",)  # dockerd looks for an unknown volume driver for 15 s
FOR_PODMAN = (
    *("tells_exit_codes", "keeps_what_a_task_prints", "hands_over_files", "keeps_volumes"),
    *("attaches_to_what_runs", "copies_files"),
)

ELSEWHERE = {
    ("podman", "mounts_what_volumes_ask_for"): "it takes a size for a quota of the disk",
}
"""Checks in which an engine behaves differently, with the reason."""


@pytest.fixture(scope="module", params=NAMES_AS_PARAMS)
def an_engine(request: pytest.FixtureRequest) -> Iterator[EngineProcess]:
    with engine(request.param) as one:
        yield one


async def test_an_engine_killed_at_any_moment_leaves_a_task_one_container_or_none(
    an_engine: EngineProcess,
) -> None:
    """The first test here: dockerd takes long to start again after many containers."""
    if an_engine.name == "podman" and not ALL:
        pytest.skip("takes long: ENGINE_CHECKS=all has it run")
    for number in count(1) if ALL else (5, 8):  # while a container is made, and once it started
        if not await outlive(an_engine, number):
            assert number > 8, "it is made, started, ended and removed"
            break


@pytest.mark.parametrize("check", CHECKS, ids=check_name)
async def test_container_executor_passes_the_conformance_tests(
    an_engine: EngineProcess, check: Check
) -> None:
    engine_name, name = an_engine.name, check_name(check)
    if reason := ELSEWHERE.get((engine_name, name)):
        pytest.skip(reason)
    if not ALL and (name in SLOW or (engine_name == "podman" and name not in FOR_PODMAN)):
        pytest.skip("takes long: ENGINE_CHECKS=all has it run")
    await run_check(check, lambda: ContainerExecutor(an_engine.address), ShellBehaviours(IMAGE))
    assert an_engine_is_empty(an_engine)


def an_engine_is_empty(one: EngineProcess) -> bool:
    return not one.containers()


async def test_a_health_check_decides_when_a_task_has_started_and_ended(
    an_engine: EngineProcess,
) -> None:
    behaviours = ShellBehaviours(IMAGE)
    well = Healthcheck(("CMD-SHELL", "test ! -e /tmp/ill"), interval=0.1, retries=1)
    async with ContainerExecutor(an_engine.address) as executor:
        bench = Bench(executor, behaviours)
        container = behaviours.runs("ready")
        id = await bench.start(attrs.evolve(container, healthcheck=well))
        assert (await executor.start(id)).has_passed_check
        assert not (await executor.start(await bench.start(container))).has_passed_check
        command = Command(argv=("touch", "/tmp/ill"))
        assert await (await executor.execute(id, command)).wait() == 0
        ended = await executor.wait(id)
        assert ended == Exited(137, "dockerexec: unhealthy container")
        assert re.match("its health check failed .*: exit code 1$", ended.note), ended.note
        command = ("CMD-SHELL", "echo there is no '$HOME' >&2; exit 1")
        with pytest.raises(TaskFailed, match="unhealthy") as failed:
            ill = attrs.evolve(well, test=command, retries=2)
            await bench.start(attrs.evolve(container, healthcheck=ill))
        note = "its health check failed 2 times: exit code 1: there is no $HOME"
        assert failed.value.note == note


def test_the_example_runs_a_service_and_leaves_nothing_behind(an_engine: EngineProcess) -> None:
    program = Path(__file__).parents[4] / "examples" / "containers.py"
    done = subprocess.run(
        [sys.executable, program, an_engine.address, IMAGE], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("is container") == 2
    assert done.stdout.count("hello from") == 2
    assert an_engine_is_empty(an_engine)


LOOK = """
id; hostname; cat /etc/hosts /etc/resolv.conf; ulimit -n; cat /proc/self/oom_score_adj
cat /proc/self/status /proc/sys/kernel/msgmax; pwd; env; echo "$@"; cat /run/secrets/pw
stat -c "%a %u %n" /run/secrets/pw /conf; cat /proc/self/mountinfo
touch /x || echo read-only; test -r /m3 || echo closed
"""
EVERYTHING = ContainerSpec(
    IMAGE,
    command=("sh", "-c", LOOK, "sh"),
    args=("one", "two words"),
    env=("A=1",),
    dir="/tmp",
    user="guest",
    groups=("44",),
    hostname="myhost",
    mounts=(
        Mount("/m1", volume=VolumeOptions(no_copy=True)),
        Mount("/m2", "/usr", type=MountType.BIND, read_only=True),
        Mount("/m3", type=MountType.TMPFS, tmpfs=TmpfsOptions(size_bytes=65536, mode=0o700)),
    ),
    stop_signal="SIGINT",
    stop_grace_period=3.0,
    read_only=True,
    hosts=("1.2.3.4 x y",),
    dns=DNSConfig(("127.0.0.9",), ("sea.rch",), ("ndots:2",)),
    privileges=Privileges(no_new_privileges=True, seccomp_mode="unconfined"),
    sysctls={"kernel.msgmax": "1234"},
    capability_drop=("CHOWN",),
    ulimits=(Ulimit("nofile", 99, 100),),
    oom_score_adj=10,
    labels={"x": "y"},
)
SEEN = (
    *("uid=1000(guest)", "44", "myhost", "1.2.3.4\ty", "nameserver 127.0.0.9", "search sea.rch"),
    *("options ndots:2", "99", "10", "NoNewPrivs:\t1", "Seccomp:\t0", "1234", "/tmp", "A=1"),
    *("one two words", "hunter2", "400 1000 /run/secrets/pw", "444 0 /conf"),
    *(" /m1 ", " /m2 ro,", "size=64k,mode=700", "read-only", "closed"),
)


async def test_everything_of_the_spec_reaches_the_container(
    an_engine: EngineProcess, caplog: pytest.LogCaptureFixture
) -> None:
    limits = ResourceRequirements(Limits(5 * 10**8, 64 << 20, 50), swap_bytes=1 << 20)
    files = (
        TaskFile("secret", "pw", "/run/secrets/pw", b"hunter2\n", "1000", "1000", 0o400),
        TaskFile("config", "conf", "/conf", b"", "0", "0", 0o444),
    )
    networks = (NetworkAttachmentConfig("back"),)
    spec = TaskSpec(EVERYTHING, resources=limits, networks=networks)
    task = Task("task1", "s1", spec, service_name="all")
    async with ContainerExecutor(an_engine.address) as executor:
        await executor.prepare(
            task_context(task, hostname="", files={file.path: file for file in files})
        )
        (one,) = an_engine.containers()
        found = an_engine.ask("GET", f"/containers/{one['Id']}/json")
        await executor.start(task.id)
        await executor.wait(task.id)
        said = "\n".join([line.data.decode() async for line in executor.logs(task.id)])
        assert [text for text in SEEN if text not in said] == [], said
        assert ("applies no_copy only" in caplog.text) == executor.client.is_podman
    assert "does not apply its" not in caplog.text
    lost = "service all: its containers are in the engine's own network: PYSWARM_HOST_NETWORK"
    assert lost in caplog.text, "what is lost is said"
    assert isinstance(found, dict)
    host, config = found["HostConfig"], found["Config"]
    assert (host["NanoCpus"], host["Memory"], host["PidsLimit"]) == (5 * 10**8, 64 << 20, 50)
    assert host["MemorySwap"] == 65 << 20
    assert config["Labels"]["x"] == "y"
    assert config["StopTimeout"] == 3
    assert config["StopSignal"] in ("SIGINT", "2")


@pytest.mark.parametrize("engine_misses_it", [False, True])
async def test_out_of_memory_kill_is_reported(
    an_engine: EngineProcess, engine_misses_it: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    inspect = TaskContainer.inspect

    async def without_flag(self):
        details = await inspect(self)
        details["State"]["OOMKilled"] = False
        return details

    if engine_misses_it:
        if libc.klogctl(SIZE, None, 0) <= 0:
            pytest.skip("needs permission to read the kernel log")
        monkeypatch.setattr(TaskContainer, "inspect", without_flag)
    script = "a=xxxxxxxx; while :; do a=$a$a; done"
    container = ContainerSpec(IMAGE, command=("sh", "-c", script))
    limits = ResourceRequirements(Limits(memory_bytes=16 << 20), swap_bytes=0)
    task = Task("task1", "s1", TaskSpec(container, resources=limits), service_name="eats")
    async with ContainerExecutor(an_engine.address) as executor:
        await executor.prepare(task_context(task, hostname=""))
        await executor.start(task.id)
        assert await executor.wait(task.id) == Exited(137, "out of memory")


@pytest.mark.skipif(not shutil.which("newuidmap"), reason="needs uidmap")
async def test_rootless_engine_warns_about_unsupported_settings(
    caplog: pytest.LogCaptureFixture,
) -> None:
    script = "ulimit -n; stat -c '%u %a' /pw; cat /pw"
    container = ContainerSpec(
        IMAGE, command=("sh", "-c", script), user="guest", ulimits=(Ulimit("nofile", 99, 100),)
    )
    secret = TaskFile("secret", "pw", "/pw", b"hunter2", "1000", "1000", 0o400)
    task = task_context(
        Task("t1", "s1", TaskSpec(container), service_name="web"),
        hostname="",
        files={secret.path: secret},
    )
    with engine("podman", is_rootless=True) as one:
        async with ContainerExecutor(one.address) as executor:
            assert not executor.joins_networks
            await executor.prepare(attrs.evolve(task, wants_host_network=True))
            await executor.start(task.id)
            assert await executor.wait(task.id) == Exited(0)
            said = [line.data.decode() async for line in executor.logs(task.id)]
    assert said[1:] == ["1000 400", "hunter2"]
    is_dropped = said[0] != "99"  # as by Podman 4.3
    assert ("service web: the engine does not apply its ulimits" in caplog.text) is is_dropped


async def test_hung_engine_is_reported_and_its_tasks_are_kept(
    an_engine: EngineProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "PING_AFTER_S", 0.1)
    monkeypatch.setattr(client, "PING_TIMEOUT_S", 1.0)
    behaviours = ShellBehaviours(IMAGE)
    async with ContainerExecutor(an_engine.address) as executor:
        bench = Bench(executor, behaviours)
        id = await bench.start(behaviours.runs("ready"))
        assert an_engine.process is not None
        an_engine.process.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(TemporaryFailure, match=r"engine at unix.* does not answer"):
                await executor.prepare(bench.task(behaviours.exits(0)))
            with trio.move_on_after(0.5) as waiting:
                await executor.wait(id)
            assert waiting.cancelled_caught, "it counts as running"
        finally:
            an_engine.process.send_signal(signal.SIGCONT)
        monkeypatch.setattr(client, "PING_TIMEOUT_S", 60.0)
        await executor.terminate(id)
        assert (await executor.wait(id)).code == 137


async def test_a_prepared_task_keeps_its_networks_when_the_engine_is_back(
    an_engine: EngineProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An engine that answers again is cleaned up, here between ``prepare`` and ``start``."""
    prepared, lost, cleaned = trio.Event(), trio.Event(), trio.Event()
    remove = Leftovers.remove

    async def lose_once(_: object) -> None:
        if lost.is_set():
            await trio.sleep_forever()
        await prepared.wait()
        lost.set()
        raise TemporaryFailure("the engine does not answer")

    async def clean(leftovers: Leftovers) -> None:
        await remove(leftovers)
        if lost.is_set():
            cleaned.set()

    monkeypatch.setattr(Leftovers, "remove", clean)
    monkeypatch.setattr(watch.EngineWatch, "_ping_loop", lose_once)
    async with ContainerExecutor(an_engine.address) as executor:
        await executor.take_up(NODE, (), is_lasting=False)
        await executor.prepare(task_on_networks())
        prepared.set()
        await cleaned.wait()
        assert (await executor.start("t1")).pid
    assert an_engine_is_empty(an_engine)


async def test_concurrent_calls_after_a_restart_keep_the_address_of_a_task(
    an_engine: EngineProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restarted node waits for a task while it restores its networks. Both look it up."""
    looking, rejoined, find = trio.Event(), trio.Event(), container_executor.find

    async def find_late_once(*args):
        found = await find(*args)
        if not looking.is_set():
            looking.set()
            await rejoined.wait()
        return found

    async with ContainerExecutor(an_engine.address) as first:
        await first.prepare(task_on_networks())
        await first.start("t1")
        monkeypatch.setattr(container_executor, "find", find_late_once)
        async with ContainerExecutor(an_engine.address) as second:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(second.start, "t1")
                await looking.wait()
                await second.rejoin(task_on_networks())
                rejoined.set()
            assert await second.reach("t1", 80, "tcp") == ("127.0.0.1", 80)
    assert an_engine_is_empty(an_engine)


def test_killed_node_neither_leaks_nor_duplicates_containers(
    an_engine: EngineProcess,
) -> None:
    if an_engine.name == "podman" and not ALL:
        pytest.skip("takes long: ENGINE_CHECKS=all has it run")
    program = [sys.executable, "-m", "e2e.container_crash_points", an_engine.address]
    done = subprocess.run(
        [*program, *(("--thorough",) if ALL else ())],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) >= 4, "it is made, started, ended and removed"


async def test_files_are_copied_beside_a_secret_also_after_a_restart_of_the_node(
    an_engine: EngineProcess,
) -> None:
    async def copied(executor: ContainerExecutor, path: str) -> bytes:
        return b"".join([part async for part in executor.copy_out(id, path)])

    secret, shell = TaskFile("secret", "pw", "/etc/pw", b"hunter2"), ShellBehaviours(IMAGE)
    async with ContainerExecutor(an_engine.address) as executor:
        await executor.take_up("node1", (), is_lasting=True)
        id = await Bench(executor, shell).start(shell.runs("here"), files=(secret,))
        assert b"guest" in await copied(executor, "/etc")
        assert not any(path.is_file() for path in MEMORY_PLACE.glob(f"*/{id}/**/*"))
    async with ContainerExecutor(an_engine.address) as executor:
        assert b"guest" in await copied(executor, "/etc/passwd")
    assert not list(MEMORY_PLACE.glob(f"*/{id}"))


async def test_task_streams_resume_after_an_engine_restart(
    an_engine: EngineProcess,
) -> None:
    if an_engine.name == "docker":
        pytest.skip("its containers end with it")
    script = "echo on; while read line; do stty size; echo heard $line; done"
    async with ContainerExecutor(an_engine.address) as executor:
        behaviours = ShellBehaviours(IMAGE)
        container = attrs.evolve(behaviours.shell(script), tty=True, open_stdin=True)
        id = await Bench(executor, behaviours).start(container)
        streams = await executor.attach(id)

        async def heard(line: bytes) -> bytes:
            said = b""
            while line not in said:
                part = await streams.read()
                assert part is not None, said
                said += part[1]
            return said

        streams.resize(30, 70)
        said = b""
        while b"30 70" not in said:  # the size is set in the background
            await streams.feed(b"one\n")
            said = await heard(b"heard one")
        await trio.to_thread.run_sync(an_engine.kill)
        await trio.to_thread.run_sync(an_engine.start)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_telling, streams)
            assert b"30 70" in await heard(b"heard two")
            nursery.cancel_scope.cancel()
        streams.close()


async def keep_telling(streams: Execution) -> None:
    """Send input repeatedly, because input is lost while the streams are disconnected."""
    while True:
        await streams.feed(b"two\n")
        await trio.sleep(0.1)


async def test_executor_connects_to_an_engine_with_mutual_tls(
    an_engine: EngineProcess, tmp_path: Path
) -> None:
    if an_engine.name == "podman":
        pytest.skip("it has no TLS of its own")
    own = self_signed(tmp_path)

    async def serve(there: trio.SocketStream) -> None:
        engine = await trio.open_unix_socket(an_engine.address.removeprefix("unix://"))
        stream = trio.SSLStream(there, own, server_side=True, https_compatible=True)
        with suppress(trio.BrokenResourceError):
            async with stream, engine:
                await engine.send_all(await stream.receive_some())
                while data := await engine.receive_some():
                    await stream.send_all(data)

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, serve, [listener])
        host = f"tcp://127.0.0.1:{listener.socket.getsockname()[1]}"
        env = {"DOCKER_HOST": host, "DOCKER_TLS_VERIFY": "1", "DOCKER_CERT_PATH": str(tmp_path)}
        asked = EngineClient(find_engine(env=env))
        assert (await asked.ask("GET", "/info"))["ServerVersion"]
        (tmp_path / "cert.pem").unlink()
        with pytest.raises(Unavailable):
            await asked.ask("GET", "/info")
        nursery.cancel_scope.cancel()


def self_signed(directory: Path) -> ssl.SSLContext:
    """Write one certificate for both sides as in ``DOCKER_CERT_PATH``.

    Return the server context.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "engine")])
    now = datetime.now(UTC)
    here = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    made = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    made = made.not_valid_before(now - timedelta(days=1)).not_valid_after(now + timedelta(days=1))
    made = made.add_extension(here, critical=False)
    made = made.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    text = made.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    for file in ("ca.pem", "cert.pem"):
        (directory / file).write_bytes(text)
    (directory / "key.pem").write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=directory / "ca.pem")
    context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    return context
