"""Tasks that run the caller's ``code``, as processes."""

from __future__ import annotations

import gzip
import importlib.util
import os
import shutil
import subprocess
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyswarm import (
    Converged,
    FailedPrecondition,
    Grants,
    InvalidArgument,
    PermissionDenied,
    RemoteError,
    blocking,
)
from pyswarm.cli.commands import pyswarm as command
from pyswarm.model.settings.code import PART_BYTES
from support.code_archives import INVALID, as_code
from support.swarms import WAIT_S, free_ports

pytestmark = pytest.mark.long

MAIN = [sys.executable, "-m", "shipped"]
PACKAGE = """
import dataclasses, functools

RELEASE = 1

@dataclasses.dataclass
class Order:
    count: int

def with_session(function):
    @functools.wraps(function)
    def wrapper(*args, repeat):
        return [function("session", *args)] * repeat
    return wrapper

@with_session
def describe(session, order: Order) -> str:
    return f"{session} {order.count}"

def release() -> int:
    return RELEASE

def serve(task):
    print(RELEASE, task.configs)

def dependency() -> str:
    import tinydep
    return tinydep.NAME
"""
CI_TOOLS = Path(__file__).parents[5] / "build/ci/uv/bin"


@pytest.fixture
def package(tmp_path):
    """Yield a package that only this process has imported, and that no ``sys.path`` leads to."""
    path = tmp_path / "client" / "shipped"
    path.mkdir(parents=True)
    (path / "__init__.py").write_text(PACKAGE)
    (path / "__main__.py").write_text("import shipped; print(shipped.RELEASE)")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(path.parent)
        module = importlib.import_module("shipped")
    yield module
    del sys.modules["shipped"]


@pytest.fixture(scope="module")
def state_dir(tmp_path_factory):
    return tmp_path_factory.mktemp("state")


@pytest.fixture(scope="module")
def node(state_dir):
    with blocking.Cluster.open_or_init(state_dir, shared=True) as cluster:
        cluster.run(["true"])  # its threads start now, and so belong to no test
        cluster.services.list()
        yield cluster


@pytest.fixture(params=["in-process", "connected"])
def cluster(request, node, state_dir):
    if request.param == "in-process":
        yield node
    else:
        with blocking.Cluster.connect(state_dir / "control.sock") as client:
            yield client


def output(service) -> list[bytes]:
    assert isinstance(service.wait_converged(timeout=WAIT_S), Converged)
    return [line.data for line in service.logs()]


def test_calls_commands_and_services_import_the_callers_package(cluster, package):
    with pytest.raises(RemoteError, match=r"No module named 'shipped'.*code="):
        cluster.call(package.release)
    assert cluster.call.options(code=[package])(package.release) == 1
    job = cluster.services.create(
        "job", function="shipped:serve", mode="replicated-job", code=[package]
    )
    assert output(job) == [b"1 {}"]
    Path(package.__file__).write_text(PACKAGE.replace("= 1", "= 2"))
    assert cluster.run(MAIN, code=package.__path__).stdout == "2\n"
    job.update(code=[package])
    assert b"2 {}" in output(job)
    job.remove()


def test_code_comes_first_in_the_import_path_and_keeps_its_executable_bits(node, tmp_path):
    (tmp_path / "tool").write_text('#!/bin/sh\necho "${PYTHONPATH#*:}"')
    (tmp_path / "tool").chmod(0o700)
    script = ["sh", "-c", '"${PYTHONPATH%%:*}/tool"']
    assert node.run(script, code=[tmp_path], env={"PYTHONPATH": "/a:/b"}).stdout == "/a:/b\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="user= and read_only= need root")
def test_another_user_reads_code_that_was_private_on_the_client(node, package):
    os.chmod(package.__file__, 0o600)
    before = os.umask(0o077)
    try:
        script = ["sh", "-c", 'cat "$PYTHONPATH/shipped/__init__.py"']
        done = node.run(script, code=[package], user="4321:4321", read_only=True)
    finally:
        os.umask(before)
    assert done.stdout == PACKAGE, done


def test_the_command_line_uploads_relative_paths(node, state_dir, package, monkeypatch):
    def run(*words):
        result = CliRunner().invoke(command, ["--on", str(state_dir), *words])
        assert result.exit_code == 0, result.output
        return result.stdout

    monkeypatch.chdir(Path(package.__file__).parents[1])
    assert run("run", "--code", "shipped", *MAIN) == "1\n"
    create = ("service", "create", "-d", "--name", "cli", "--mode", "replicated-job")
    run(*create, "--code", ".", "host", *MAIN)
    assert output(node.services.get("cli")) == [b"1"]
    Path("shipped/__init__.py").write_text("RELEASE = 2")
    run("service", "update", "-d", "--code", "shipped", "cli")
    assert b"2" in output(node.services.get("cli"))
    run("service", "rm", "cli")


def test_a_restored_backup_runs_the_code(node, package, tmp_path):
    node.services.create(
        "kept",
        command=MAIN,
        code=[package],
        mode="replicated-job",
        constraints=["node.role==worker"],
    )
    node.backup(tmp_path / "backup")
    node.services.get("kept").remove()
    words = ["restore", str(tmp_path / "backup"), str(tmp_path / "restored")]
    assert CliRunner().invoke(command, words).exit_code == 0
    with blocking.Cluster.open(tmp_path / "restored", force_new_cluster=True) as restored:
        (kept := restored.services.get("kept")).update(constraints=[])
        assert output(kept) == [b"1"]


def test_a_credential_can_neither_upload_nor_read_code(package, tmp_path):
    (addr,), secret = [f"127.0.0.1:{port}" for port in free_ports(1)], "0123456789abcdef" * 2
    form = {"peers": [addr], "managers": 1, "listen_addr": addr, "secret": secret}
    with blocking.Cluster.form(tmp_path / "replica", **form) as cluster:
        cluster.services.create("web", command=MAIN, code=[package], replicas=0)
        monitor = cluster.credentials.create("monitor", Grants(monitor=True))
        with blocking.Cluster.connect(f"pyswarm://{addr}", secret=monitor) as limited:
            with pytest.raises(PermissionDenied, match="begin_upload"):
                limited.run(MAIN, code=[package])
            with pytest.raises(PermissionDenied):
                limited.configs.list()


def test_a_finished_task_keeps_its_log_but_not_its_code(node, package, state_dir):
    script = ["sh", "-c", 'ls "$PYSWARM_CODE_DIR"']
    job = node.services.create("done", command=script, code=[package], mode="replicated-job")
    assert output(job) == [b"shipped"]
    (task,) = job.tasks()
    (work,) = state_dir.glob(f"tasks/**/{task.id}/work")
    assert not [*work.iterdir()]
    job.remove()


def test_a_decorator_may_change_the_arguments_and_the_result(node, package):
    call = node.call.options(code=[package])
    assert call(package.describe, package.Order(3), repeat=2) == ["session 3"] * 2


BUFFERED = """
import atexit, gzip, threading, time

def write(directory, leaves_thread):
    global plain, packed
    plain = open(f"{directory}/plain", "w")
    atexit.register(plain.write, "at exit")
    packed = gzip.open(f"{directory}/packed", "wt")
    packed.write("buffered")
    if leaves_thread:
        threading.Thread(target=time.sleep, args=[1000]).start()
"""


@pytest.mark.parametrize("leaves_thread", [False, True])
def test_a_call_runs_exit_handlers_and_flushes_open_files(node, tmp_path, leaves_thread):
    (tmp_path / "audit.py").write_text(BUFFERED)
    node.call.options(code=[tmp_path], timeout=WAIT_S)("audit:write", str(tmp_path), leaves_thread)
    assert (tmp_path / "plain").read_text() == "at exit"
    assert gzip.decompress((tmp_path / "packed").read_bytes()) == b"buffered"


BAD_EXITS = """
import atexit, multiprocessing, os, threading

def crash(path):
    atexit.register(os._exit, 3)
    with open(path, "a") as file:
        return file.write("once")

def unread_queue(path):
    global file, queue
    file, queue = open(path, "a"), multiprocessing.Queue()
    queue.put(bytes(10**6))
    return file.write("once")

def blocked_writer(path):
    reader, writer = os.pipe()
    threading.Thread(target=open(writer, "wb").write, args=[bytes(10**7)]).start()
    os.read(reader, 1)
    with open(path, "a") as file:
        return file.write("once")
"""


@pytest.mark.parametrize("function", ["crash", "unread_queue", "blocked_writer"])
def test_a_call_returns_its_result_although_its_exit_fails_or_hangs(node, tmp_path, function):
    (tmp_path / "exits.py").write_text(BAD_EXITS)
    call = node.call.options(code=[tmp_path], timeout=WAIT_S, retries=1)
    assert call(f"exits:{function}", str(tmp_path / "out")) == 4
    assert (tmp_path / "out").read_text() == "once"


def test_copied_keys_are_refused_and_startup_modules_warn(node, state_dir, tmp_path, caplog):
    shutil.copy(state_dir / "keys", tmp_path / "copied")
    shutil.make_archive(tmp_path / "saved", "tar", state_dir, "keys")
    (tmp_path / "encodings.py").touch()
    with pytest.raises(InvalidArgument, match=r"look like private keys.*copied'"):
        node.run(["true"], code=[tmp_path])
    (tmp_path / "copied").unlink()
    node.run(["true"], code=[tmp_path])
    for text in ("saved.tar'", "encodings.py, which replaces"):
        assert text in caplog.text


@pytest.mark.parametrize("name", ["encodings.py", "linecache.py"])
def test_a_function_is_rejected_if_its_code_replaces_a_startup_module(node, tmp_path, name):
    (tmp_path / name).touch()
    call = node.call.options(code=[tmp_path], timeout=WAIT_S)
    with pytest.raises(FailedPrecondition, match=f"{name}, which replaces"):
        call("os:getpid")


SHADOWING = """
import token

async def pair(numbers: tuple[int, ...]) -> tuple[str, int]:
    return token.OWNER, numbers[0]

async def serve(task):
    print(token.OWNER)
"""


def test_shipped_modules_do_not_replace_those_of_the_runner(node, tmp_path):
    standard = filter(importlib.util.find_spec, sys.stdlib_module_names - {"distutils"})
    names = {*standard, "attr", "attrs", "msgpack", "pyswarm"}
    for name in names - {"encodings", "linecache"}:  # Python needs these before any program runs
        (tmp_path / f"{name}.py").write_text("OWNER = 'shop'")
    (tmp_path / "shop.py").write_text(SHADOWING)
    call = node.call.options(code=[tmp_path])
    assert [*call("shop:pair", [1])] == ["shop", 1]
    with pytest.raises(RemoteError, match="raised IndexError"):
        call("shop:pair", [])
    options = {"mode": "replicated-job", "restart_condition": "none"}
    job = node.services.create("shadow", function="shop:serve", code=[tmp_path], **options)
    assert b"shop" in output(job)
    job.remove()


# -- archives that pyswarm did not write


@pytest.mark.parametrize("name", INVALID)
def test_a_node_rejects_an_invalid_archive(node, state_dir, name):
    with pytest.raises(FailedPrecondition, match="code cannot be unpacked"):
        node.run(["true"], configs=as_code(node, INVALID[name]))
    assert not [*state_dir.rglob("escaped")]


def test_a_node_rejects_parts_that_are_false_or_together_too_large(node):
    for code, message in [
        (as_code(node, b"a", content=b"plain"), "not in the gzip format"),
        (as_code(node, b"b", content=gzip.compress(bytes(10**7))), "does not match the digest"),
        (as_code(node, *[bytes(PART_BYTES)] * 68), "too many bytes of code"),
    ]:
        with pytest.raises(FailedPrecondition, match=message):
            node.run(["true"], configs=code)


# -- the manual's recipes for dependencies


@pytest.fixture
def wheels(tmp_path):
    """Return the options with which an installer finds only one small wheel."""
    info = "tinydep-1.0.dist-info"
    (tmp_path / "wheels").mkdir()
    with zipfile.ZipFile(tmp_path / "wheels/tinydep-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("tinydep.py", "NAME = 'tiny'")
        wheel.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: tinydep\nVersion: 1.0\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr(f"{info}/RECORD", "")
    return ["--no-index", "--find-links", str(tmp_path / "wheels")]


def test_a_wheel_is_importable(node, package, wheels, tmp_path):
    code = [package, *tmp_path.glob("wheels/*.whl")]
    assert node.call.options(code=code)(package.dependency) == "tiny"


def tool(name: str) -> str:
    return shutil.which(name, path=CI_TOOLS) or shutil.which(name) or pytest.skip(f"no {name}")


def test_dependencies_travel_as_a_directory_that_pip_has_filled(node, package, wheels, tmp_path):
    install = [tool("pip"), "install", "--disable-pip-version-check", *wheels]
    subprocess.run([*install, "--target", tmp_path / "deps", "tinydep"], check=True)
    assert node.call.options(code=[package, tmp_path / "deps"])(package.dependency) == "tiny"


def test_concurrent_tasks_install_dependencies_with_uv(node, package, wheels, tmp_path):
    main = Path(package.__file__).with_name("__main__.py")
    main.write_text("import shipped; print(shipped.dependency())")
    uv = [tool("uv"), "run", "--no-project", *wheels, "--with", "tinydep"]
    env = {"UV_CACHE_DIR": tmp_path / "cache", "UV_PYTHON": sys.executable, "UV_OFFLINE": "1"}

    def run(_):
        return node.run([*uv, "python", "-m", "shipped"], code=[package], env=env)

    with ThreadPoolExecutor(3) as threads:
        results = [*threads.map(run, range(3))]
    assert [done.stdout for done in results] == ["tiny\n"] * 3, results
