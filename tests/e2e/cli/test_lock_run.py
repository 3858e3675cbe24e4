"""``pyswarm lock run`` and ``singleton(command=…)``: a command never outlives its lock."""

import os
import pty
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest

from pyswarm import DeadlineExceeded, InvalidArgument, blocking
from pyswarm._api.sdk.leases.leased_command import PROGRAM, LeasedCommand, source
from pyswarm._io.host import procfs
from support.calling_styles import daemon

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

WITH_DAEMONIZED_CHILD = "trap '' TERM; setsid sleep 600 >/dev/null & echo $$ $! $PPID; wait"

# A worker that cleans up with a child process, which must not be signalled in turn.
WORKER = """sh -c 'trap "sleep 0.2 && echo cleaned; exit" TERM INT
    echo $$; while :; do sleep 0.05; done' 2>/dev/null"""

# What sudo does to its caller: without CAP_KILL, even root cannot signal another user's processes.
WITHOUT_KILL = ["setpriv", "--bounding-set", "-kill", "--inh-caps", "-kill"]
AS_OTHER_USER = "setpriv --reuid 65534 --regid 65534 --clear-groups"
NEEDS_ROOT = pytest.mark.skipif(
    os.geteuid() != 0 or not shutil.which("setpriv"), reason="changes the user with setpriv"
)


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    directory = tmp_path_factory.mktemp("lock")
    with blocking.Block(daemon(directory)):
        yield str(directory / "control.sock")


def lock_run(address, *arguments):
    return [sys.executable, "-m", "pyswarm", "--on", address, "lock", "run", *arguments]


@pytest.fixture(scope="module")
def cluster(address):
    with blocking.Cluster.connect(address) as cluster:
        yield cluster


@pytest.fixture
def name(request):
    """Return a lock's name that no other test uses."""
    return request.node.name[-60:].strip()


@pytest.fixture
def start(address, name, default_sigint):
    """Return a function that starts a script under ``lock run``, with pipes for its streams."""
    holders = []
    on_hangup = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup

    def start(script, ttl="60s", before=(), **options):
        command = [*before, *lock_run(address, "--ttl", ttl, name, "--", "sh", "-c", script)]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        options = {**streams, "text": True, "start_new_session": True, **options}
        holders.append(subprocess.Popen(command, **options))
        return holders[-1]

    yield start
    signal.signal(signal.SIGHUP, on_hangup)
    for holder in holders:
        with holder:
            holder.kill()


@contextmanager
def in_terminal(start, script, before=()):
    """Start a script in the foreground of a terminal. Yield its holder, and the keyboard."""
    ours, theirs = pty.openpty()
    with open(ours, "wb", buffering=0) as keyboard, open(theirs, "rb") as terminal:
        before = ["setsid", "--ctty", *before]
        yield start(script, before=before, stdin=terminal, start_new_session=False), keyboard


def outcome(holder):
    """Wait for the holder. Return its status, and the rest of its output and of its errors."""
    return holder.wait(50), holder.stdout.read(), holder.stderr.read()


def warnings_of(caplog):
    return [r.fields for r in caplog.records if getattr(r, "event", "") == "command.lingering"]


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
def test_a_process_is_found_and_killed_even_in_the_middle_of_exec():
    script = 'exec sh -c "$0" "$0"'
    exec("\n".join(map(source, PROGRAM)), supervisor := {})
    watchdog = ["sh", "-c", supervisor["WATCHDOG"]]
    for number in range(8):
        mark = f"TEST_MARK={os.getpid()}-{number}"
        command = ["env", mark, "sh", "-c", f"echo; {script}", script]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                process.stdout.readline()
                assert procfs.task_processes(-1, mark) == [process.pid]
                subprocess.run(watchdog, input=f"{mark}\n", text=True, check=True)
                assert process.wait(30) == -signal.SIGKILL
            finally:
                process.kill()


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
            {"command": "ls | wc"},
            {"command": []},
            {"command": ["a"], "function": id},
        ):
            with pytest.raises(InvalidArgument, match="command"):
                cluster.singleton("beat", **wrong)
        with cluster.singleton("beat", command=["sh", "-c", script, tmp_path]) as beat:
            wait_for((tmp_path / "ready").exists)
            assert (beat.failures, beat.last_error.returncode) == (1, 3)
        assert (tmp_path / "stopped").read_text() == "beat\n"


# -- what the command inherits


@pytest.mark.release
@pytest.mark.parametrize(
    "script",
    [
        'echo five | "$@" sh -c "cat <&5; cat <&3; cat /dev/fd/4" 5<&0 3< <(echo a) 4< <(echo b)',
        '"$@" sh -c "test -e /proc/\\$\\$/fd/1 || echo closed >&7" 7>&1 >&- 2>&-',
        '"$@" sh -c "cat 2>/dev/null; echo done >&7" 7>&1 <&- >&- 2>&-',
        '"$@" ls /proc/self/fd 9</dev/null 200</dev/null',
        'trap "" HUP INT USR1; "$@" grep -E "SigIgn|SigBlk" /proc/self/status',
        'echo "echo no interpreter line \\$1" > job; chmod +x job; PATH=.:$PATH "$@" job given',
        '"$@" sh -c "kill -USR1 \\$\\$"; echo $?; "$@" /etc/passwd; echo $?',
    ],
    ids=["numbers", "no-output", "no-streams", "no-others", "ignored", "script", "statuses"],
)
def test_the_command_inherits_what_it_does_under_env(address, name, tmp_path, script):
    def output(*wrapper):
        command = ["bash", "-c", script, "-", *wrapper]
        return subprocess.check_output(command, cwd=tmp_path, timeout=50)

    assert output(*lock_run(address, name, "--")) == output("env") != b""


def test_a_singletons_command_inherits_descriptors_and_its_descendants_finish(cluster, caplog):
    ours, theirs = os.pipe()
    os.set_inheritable(theirs, True)
    script = f"(while kill -0 $$; do sleep 0.01; done; echo late >/dev/fd/{theirs}) 2>&- & exit 3"
    with open(ours) as pipe, cluster.singleton("late", command=["sh", "-c", script]) as late:
        wait_for(lambda: late.failures)
        os.write(theirs, b"end\n")
        assert pipe.readline() == "late\n"
        assert (late.last_error.returncode, warnings_of(caplog)) == (3, [])
    os.close(theirs)


# -- descendants


@pytest.mark.long
def test_descendants_finish_under_the_lock_after_a_normal_exit(start, cluster, name):
    holder = start("exec 3<&0; setsid sh -c 'read line <&3; echo $line' & echo $$")
    main = int(holder.stdout.readline())
    wait_for(lambda: not is_running(main))
    assert [lock.pid for lock in cluster.locks.list(name)] == [holder.pid]
    print("finished", file=holder.stdin, flush=True)
    assert outcome(holder) == (0, "finished\n", "")


@pytest.mark.release
def test_descendants_that_stay_get_sigterm_then_sigkill_and_are_reported(start):
    holder = start(f"setsid {WORKER} & trap '' TERM; sleep 600 &", ttl="3s")
    worker = holder.stdout.readline().strip()
    status, output, errors = outcome(holder)
    assert (status, output) == (0, "cleaned\n")
    first, second = errors.splitlines()
    assert all(word in first for word in ("Warning", "command=sh", worker, "get SIGTERM"))
    assert "gets SIGKILL" in second


@pytest.mark.release
@pytest.mark.parametrize(
    ("script", "number", "status"),
    [
        (f"{WORKER}; :", signal.SIGTERM, 143),
        (f"trap 'exit 5' TERM; {WORKER}; :", signal.SIGTERM, 5),
        (f"setsid {WORKER} & wait", signal.SIGTERM, 143),
        (f"{WORKER}; :", signal.SIGINT, 130),
        (f"{WORKER} & wait", signal.SIGINT, 130),
        (f"{WORKER} & wait", signal.SIGHUP, 129),
        (f"{WORKER}; :", signal.SIGKILL, -9),
    ],
    ids=["wrapper", "trap", "daemon", "interrupt", "background", "hang-up", "killed-holder"],
)
def test_a_stopped_descendant_is_woken_and_cleans_up(start, script, number, status):
    holder = start(script)
    os.kill(int(holder.stdout.readline()), signal.SIGSTOP)
    holder.send_signal(number)
    assert outcome(holder) == (status, "cleaned\n", "")


def test_a_singletons_descendants_get_sigterm_and_time_to_clean_up(cluster, tmp_path, caplog):
    log = tmp_path / "log"
    with cluster.singleton("wrapper", command=["sh", "-c", f"{WORKER} >{log}; :"], ttl=60):
        wait_for(lambda: log.exists() and log.read_text())
    assert (log.read_text().split()[1:], warnings_of(caplog)) == (["cleaned"], [])


@pytest.mark.release
def test_a_singletons_command_that_ignores_sigterm_is_killed_and_named(cluster, tmp_path, caplog):
    log = tmp_path / "log"
    script = f"trap '' TERM; echo $$ >{log}; exec sleep 600"
    with cluster.singleton("deaf", command=["sh", "-c", script], ttl=3):
        wait_for(lambda: log.exists() and log.read_text())
    [warning] = warnings_of(caplog)
    assert (warning["command"], warning["pids"]) == ("sh", [int(log.read_text())])
    assert not is_running(int(log.read_text()))


@pytest.mark.release
def test_a_forced_release_ends_the_grace_period(address, cluster, tmp_path, caplog):
    log = tmp_path / "log"
    release = f"{sys.executable} -m pyswarm --on $0 lock release forced"
    script = f"trap '{release}' TERM; echo >{log}; while :; do sleep 0.05; done"
    with cluster.singleton("forced", command=["sh", "-c", script, address], ttl=12):
        wait_for(log.exists)
    assert warnings_of(caplog) == []


@pytest.mark.release
def test_a_slow_command_is_named_but_not_killed_after_sigterm(start, cluster, name):
    holder = start("trap '' TERM; echo ready; read line; exit 4", ttl="3s")
    holder.stdout.readline()
    holder.terminate()
    assert "has not ended within 3 s" in holder.stderr.readline()
    assert len(cluster.locks.list(name)) == 1
    holder.stdin.close()
    assert outcome(holder) == (4, "", "")


@pytest.mark.release
def test_sighup_for_a_reload_reaches_only_the_main_process(start):
    holder = start("trap 'echo reloaded; exit 0' HUP; exec 3<&0; cat <&3 & echo ready; wait")
    holder.stdout.readline()
    holder.send_signal(signal.SIGHUP)
    assert holder.stdout.readline() == "reloaded\n"
    print("still here", file=holder.stdin, flush=True)
    holder.stdin.close()
    assert outcome(holder) == (0, "still here\n", "")


@pytest.mark.release
@pytest.mark.parametrize("has_terminal", [False, True])
def test_descendants_finish_on_other_systems_too(start, tmp_path, has_terminal):
    program = tmp_path / "program.py"
    program.write_text("import sys; from pyswarm.cli import main; del sys.argv[1:4]; main()")
    macos = [sys.executable, Path(__file__).parents[1] / "simulate_macos.py", program]
    script = "(sleep 0.3; echo child) & setsid sh -c 'sleep 0.6; echo daemon' &"
    with in_terminal(start, script, macos) if has_terminal else nullcontext() as terminal:
        status, output, errors = outcome(terminal[0] if terminal else start(script, before=macos))
    assert (status, sorted(output.split()), errors) == (0, ["child", "daemon"], "")


@pytest.mark.release
def test_a_killed_supervisor_leaves_no_process_that_has_cleared_its_environment(start):
    holder = start("env -i sh -c 'echo $$ $0; exec sleep 600' $PPID & wait")
    child, supervisor = map(int, holder.stdout.readline().split())
    os.kill(supervisor, signal.SIGKILL)
    assert (holder.wait(50), is_running(child)) == (137, False)
    assert "its supervisor was killed" in holder.stderr.read()


# -- commands that cannot be signalled


@pytest.mark.release
@NEEDS_ROOT
@pytest.mark.parametrize("fault", ["signals", "exit", "kill-supervisor"])
def test_the_lock_is_kept_while_a_process_of_another_user_runs(start, cluster, name, fault):
    other = f"{AS_OTHER_USER} sh -c 'echo $0; read line <&3; echo $line' $PPID"
    script = f"exec 3<&0; {other} &" if fault == "exit" else f"exec 3<&0; exec {other}"
    holder = start(script, ttl="3s", before=WITHOUT_KILL)
    supervisor = int(holder.stdout.readline())
    if fault == "kill-supervisor":
        os.kill(supervisor, signal.SIGKILL)
    elif fault == "signals":
        for number in (signal.SIGWINCH, signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
            holder.send_signal(number)
    expected = "keeps the lock" if fault == "signals" else "cannot be killed"
    assert any(expected in line for line in holder.stderr)
    with pytest.raises(DeadlineExceeded), cluster.lock(name, timeout=0.5):
        pass
    print("done", file=holder.stdin, flush=True)
    assert outcome(holder) == (137 if fault == "kill-supervisor" else 0, "done\n", "")


@pytest.mark.release
@NEEDS_ROOT
@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL], ids=["stop", "kill"])
def test_an_expiry_kills_what_it_can_and_names_the_rest(start, cluster, name, fault):
    program = """if 1:
        import os, signal, time
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        if not (child := os.fork()):
            time.sleep(600)
        os.setuid(65534)
        print(os.getpid(), child, flush=True)
        os.read(0, 1)"""
    holder = start(f"exec {sys.executable} -c '{program}'", ttl="3s", before=WITHOUT_KILL)
    parent, child = map(int, holder.stdout.readline().split())
    holder.send_signal(fault)
    with cluster.lock(name):
        assert (is_running(parent), is_running(child)) == (True, False)
    holder.send_signal(signal.SIGCONT)
    assert str(parent) in next(line for line in holder.stderr if "cannot be killed" in line)
    holder.stdin.close()
    assert holder.wait(50) == (1 if fault == signal.SIGSTOP else -9)


# -- signals


@pytest.mark.long
@pytest.mark.parametrize(
    "number",
    [
        signal.SIGTERM,
        *(
            pytest.param(number, marks=pytest.mark.release)
            for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGALRM)
        ),
    ],
    ids=lambda number: number.name,
)
def test_a_waiter_leaves_the_queue_and_dies_of_its_signal(start, cluster, name, number):
    with cluster.lock(name, ttl=60):
        waiter = start("echo ran")
        wait_for(lambda: len(cluster.locks.list(name)) == 2)
        waiter.send_signal(signal.SIGWINCH)
        waiter.send_signal(number)
        waiter.send_signal(number)
        assert outcome(waiter)[:2] == (-number, "")
        assert len(cluster.locks.list(name)) == 1


def test_a_command_is_not_started_after_a_signal(cluster):
    with cluster.lock("early") as lease:
        command = LeasedCommand(lease._wrapped, ["no-such-program"])
        command.signal(signal.SIGINT, True)
        assert lease._loop.call(command.run) == 130


@pytest.mark.release
def test_ctrl_c_makes_a_waiter_leave_the_queue(start, cluster, name):
    with cluster.lock(name, ttl=60), in_terminal(start, "echo ran") as (waiter, keyboard):
        wait_for(lambda: len(cluster.locks.list(name)) == 2)
        keyboard.write(b"\x03")
        assert outcome(waiter)[:2] == (1, "")
        assert len(cluster.locks.list(name)) == 1


@pytest.mark.long
def test_sigint_from_another_process_reaches_a_command_in_a_terminal(start):
    with in_terminal(start, f"{WORKER}; :") as (holder, _):
        holder.stdout.readline()
        holder.send_signal(signal.SIGINT)
        assert outcome(holder) == (130, "cleaned\n", "")


@pytest.mark.release
def test_ctrl_c_ends_background_jobs_and_the_calling_script(start):
    caller = ["bash", "-c", '"$@"; echo continued', "-"]
    with in_terminal(start, f"{WORKER} & wait", caller) as (script, keyboard):
        script.stdout.readline()
        keyboard.write(b"\x03")
        assert outcome(script) == (-signal.SIGINT, "cleaned\n", "")


@pytest.mark.long
def test_ls_shows_partitions_with_their_owners_and_failures(address, cluster):
    def consume(partition, lease):
        if partition == 2:
            raise OSError("no \x1b[31mbroker")
        lease.wait_lost()

    with cluster.partitions("orders", 8, consume) as mine:
        while mine.failures < 2:
            time.sleep(0.01)
        command = [*lock_run(address)[:-1], "ls", "orders"]
        head, held, failed, *_ = subprocess.check_output(command, text=True).splitlines()
    assert head.split()[:3] == ["NAME", "STATE", "PARTITIONS"]
    assert " of 8 " in held and f" {os.getpid()} " in held and "4096" not in held.split()
    assert failed.split()[:5] == ["orders", "failed", "2", "of", "8"]
    assert "OSError: no " in failed and "\x1b" not in failed


@pytest.mark.release
def test_the_status_passes_through_while_faulthandler_has_its_signals(address, name):
    env = {**os.environ, "PYTHONFAULTHANDLER": "1"}
    assert subprocess.run(lock_run(address, name, "--", "true"), env=env).returncode == 0
