"""``pyswarm lock run`` and ``singleton(command=…)``: a command never outlives its lock."""

import os
import pty
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from e2e.sdk.test_calling_styles import daemon
from pyswarm import InvalidArgument, blocking

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

WITH_DAEMONIZED_CHILD = "trap '' TERM; setsid sleep 600 >/dev/null & echo $$ $! $PPID; wait"


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    directory = tmp_path_factory.mktemp("lock")
    with blocking.Block(daemon(directory)):
        yield str(directory / "control.sock")


def lock_run(address, *arguments):
    return [sys.executable, "-m", "pyswarm", "--on", address, "lock", "run", *arguments]


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.long
def test_streams_signals_the_token_and_the_exit_status_pass_through(address):
    script = 'trap "exit 7" TERM; read line; echo $line $PYSWARM_LOCK_TOKEN; sleep 600 & wait'
    command = lock_run(address, "a", "--", "sh", "-c", script)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        os.write(holder.stdin.fileno(), b"token\n")
        output = holder.stdout.readline()
        with blocking.Cluster.connect(address) as cluster:
            assert output == f"token {cluster.locks.list('a')[0].token}\n".encode()
            holder.terminate()
            assert holder.wait() == 7
            assert cluster.locks.list("a") == []
    missing = subprocess.run(lock_run(address, "a", "no-such"), capture_output=True, check=False)
    assert (missing.returncode, b"cannot run no-such" in missing.stderr) == (127, True)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill", "stop", "kill-supervisor", "kill-both"])
def test_the_command_and_its_descendants_end_before_the_next_holder_begins(address, fault):
    command = lock_run(address, "--ttl", "3s", fault, "--", "sh", "-c", WITH_DAEMONIZED_CHILD)
    with subprocess.Popen(command, stdout=subprocess.PIPE, process_group=0) as holder:
        *pids, supervisor = map(int, holder.stdout.readline().split())
        if fault == "kill-supervisor":
            os.kill(supervisor, signal.SIGKILL)
        elif fault == "kill-both":
            holder.send_signal(signal.SIGSTOP)  # so that neither cleans up after the other
            os.kill(supervisor, signal.SIGKILL)
            holder.kill()
        else:
            os.killpg(holder.pid, signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        try:
            with blocking.Cluster.connect(address) as cluster, cluster.lock(fault):
                assert not any(map(is_running, pids))
        finally:
            holder.send_signal(signal.SIGCONT)
        assert holder.wait() == {"stop": 1, "kill-supervisor": 137}.get(fault, -9)


@pytest.mark.long
def test_the_command_can_use_the_terminal_and_gets_ctrl_c_once(address, default_sigint):
    script = """trap 'echo interrupted' INT; trap 'exit 3' TERM; sleep 600 &
        read a </dev/tty; echo got $a; while :; do wait; done"""
    ours, theirs = pty.openpty()
    command = ["setsid", "--ctty", *lock_run(address, "tty", "--", "sh", "-c", script)]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs) as holder:
        output = b""
        os.write(ours, b"yes\n")
        while b"got yes" not in output:
            output += os.read(ours, 1000)
        os.write(ours, b"\x03")
        while b"interrupted" not in output:
            output += os.read(ours, 1000)
        holder.terminate()  # a second SIGINT would be passed on before this signal
        try:
            assert holder.wait(60) == 3
        finally:
            holder.kill()
        os.write(theirs, b"end")
        while not output.endswith(b"end"):
            output += os.read(ours, 1000)
    os.close(ours)
    os.close(theirs)
    assert output.count(b"interrupted") == 1


def test_a_singletons_command_is_retried_after_a_failure_and_stopped_with_sigterm(tmp_path):
    script = """cd "$0"; [ -e failed ] || { touch failed; exit 3; }
        trap 'echo $PYSWARM_LOCK_NAME > stopped; exit' TERM; touch ready; sleep 600 & wait"""
    with blocking.Cluster.init() as cluster:
        for wrong in (
            {},
            {"command": "ls -l"},
            {"command": []},
            {"command": ["a"], "function": id},
        ):
            with pytest.raises(InvalidArgument, match="command"):
                cluster.singleton("beat", **wrong)
        with cluster.singleton("beat", command=["sh", "-c", script, tmp_path]) as beat:
            wait_for((tmp_path / "ready").exists)
            assert (beat.failures, beat.last_error.returncode) == (1, 3)
        assert (tmp_path / "stopped").read_text() == "beat\n"
