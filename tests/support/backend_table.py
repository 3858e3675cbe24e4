"""Small services with an observable result, which must be the same on every backend.

``python -m support.backend_table BACKEND DIRECTORY [ENGINE]`` runs them all on one backend, and
prints as JSON what became of each. ``tests/e2e/executors/test_backends.py`` judges that by the
table in the reference.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import attrs
import trio

from pyswarm import Cluster, Converged, Failed, ServiceHandle
from pyswarm.errors import DeadlineExceeded, SwarmError, Unimplemented
from pyswarm.executors import ContainerExecutor, ProcessExecutor
from pyswarm.model import (
    BindOptions,
    DNSConfig,
    Healthcheck,
    Mount,
    MountType,
    Privileges,
    ReplicatedJob,
    TaskState,
    TmpfsOptions,
    Ulimit,
    VolumeOptions,
)

PATIENCE_S = 120
CONCURRENT_MAX = 8
UNPINNED = "could not be accessed on a registry"  # every image gets this warning here


@attrs.define
class Trial:
    """One case on one backend. It collects the warnings of the services that it creates."""

    cluster: Cluster
    image: str
    name: str
    directory: Path
    warnings: list[str] = attrs.field(factory=list)
    services: list[ServiceHandle] = attrs.field(factory=list)

    async def create(self, script: str, **options: Any) -> ServiceHandle:
        service = await self.cluster.services.create(
            f"{self.name}-{len(self.services)}" if self.services else self.name,
            image=self.image,
            command=["busybox", "sh", "-c", script],
            **{"stop_signal": "SIGKILL", **options},
        )
        self.services.append(service)
        self.warnings += [text for text in service.warnings if UNPINNED not in text]
        return service

    async def output(self, script: str, **options: Any) -> str:
        """Run a job. Return its sorted output, or else how it failed."""
        job = await self.create(script, **{"mode": "replicated-job", **ONCE, **options})
        outcome = await job.wait_converged(timeout=PATIENCE_S, check=False)
        if not isinstance(outcome, Converged):
            codes = {task.exit_code for task in outcome.tasks if task.state is TaskState.FAILED}
            return f"exit {codes.pop()}" if any(codes) else outcome.reason
        return " ".join(sorted([line.text.strip() async for line in job.logs(stderr=False)]))

    async def failure(self, service: ServiceHandle) -> Failed:
        """Wait for ``Failed``. A task that is about to fail may be seen running."""
        while True:
            if isinstance(
                outcome := await service.wait_converged(timeout=PATIENCE_S, check=False), Failed
            ):
                return outcome
            await trio.sleep(0.05)


@attrs.frozen
class Case:
    observe: Callable[[Trial], Awaitable[str]]
    expected: str
    setting: str = ""
    """The setting under which the reference lists this case, if backends differ in it."""


ONCE = {"restart_condition": "none"}
USER = "1234:2345"
USERS_VOLUME = "mounts.volume with another user"
JOB_RESTARTS = "restart_max_attempts of global or parallel jobs"
FAST = {"interval": 0.2, "timeout": 60.0}
WRITE = 'cd "$PYSWARM_MOUNT_1" && echo written > f && cat f'
IS_READ_ONLY = "touch {}/f 2>&1 | grep -o Read-only"
LIST_WRITABLE = "for d in /tmp /run /var/tmp; do mktemp -p $d; done | grep / || echo none"
SERVE = "exec nc -ll -p {} -e echo hello"
LOOK_UP = "awk '$2 == \"outside\" {print $1}' /etc/hosts"
BURN = "time -f %U timeout 1 sh -c 'while :; do :; done' 2>&1 | grep -q ^0.[0-2] && echo throttled"
FORK = """
errors=$(sh -c 'for i in $(seq 40); do sleep 1 >&- 2>&- & done' 2>&1)
case $errors in *"can't fork"*) echo "can't fork";; esac
"""
STATUS = "awk '/^{}:/ {{print $2}}' /proc/self/status"


def prints(expected: str, script: str, setting: str = "", **options: Any) -> Case:
    return Case(lambda trial: trial.output(script, **options), expected, setting)


def tmpfs(**options: Any) -> list[Mount]:
    return [Mount("/scratch", type=MountType.TMPFS, tmpfs=TmpfsOptions(**options))]


def reads_earlier_data(script: str, **mount: Any) -> Callable[[Trial], Awaitable[str]]:
    async def observe(trial: Trial) -> str:
        write = 'cd "$PYSWARM_MOUNT_1" && mkdir sub && echo kept > sub/f'
        await trial.output(write, mounts=[Mount("/data", trial.name)])
        return await trial.output(script, mounts=[Mount("/data", trial.name, **mount)])

    return observe


def writes_to_the_host(**bind: bool) -> Callable[[Trial], Awaitable[str]]:
    async def observe(trial: Trial) -> str:
        source = trial.directory / trial.name
        if not bind:
            source.mkdir()
        mount = Mount("/data", str(source), MountType.BIND, bind=BindOptions(**bind))
        output = await trial.output(WRITE, mounts=[mount])
        return (source / "f").read_text().strip() if output == "written" else output

    return observe


async def writes_as_a_named_user(trial: Trial) -> str:
    user = "daemon" if trial.image == "busybox" else "guest"  # of the host, or of the image
    return await trial.output(WRITE, user=user, mounts=[Mount("/data")])


def waits_for_health(**timing: float) -> Callable[[Trial], Awaitable[str]]:
    async def observe(trial: Trial) -> str:
        flag = '"$PYSWARM_MOUNT_1/up"'
        check = Healthcheck(("CMD-SHELL", f"test -e {flag}"), start_period=PATIENCE_S, **timing)
        mounts = [Mount("/data", trial.name)]
        service = await trial.create("exec sleep 600", healthcheck=check, mounts=mounts, **ONCE)
        try:
            return f"too early: {await service.wait_converged(timeout=1)}"
        except DeadlineExceeded:
            await trial.output(f"touch {flag}", mounts=mounts)
        return type(await service.wait_converged(timeout=PATIENCE_S, check=False)).__name__

    return observe


async def fails_its_health_check(trial: Trial) -> str:
    check = Healthcheck(("CMD", "busybox", "false"), retries=2, **FAST)
    outcome = await trial.failure(await trial.create("exec sleep 600", healthcheck=check, **ONCE))
    return "unhealthy" if "unhealthy container" in outcome.reason else outcome.reason


def answers(port: str, listens_on: str, **options: Any) -> Callable[[Trial], Awaitable[str]]:
    target = int(port.partition("@")[0].rpartition(":")[2])
    check = Healthcheck(("CMD-SHELL", f"busybox netstat -ltn | grep -q :{listens_on}"), **FAST)

    async def observe(trial: Trial) -> str:
        health = {} if "ready" in options else {"healthcheck": attrs.evolve(check, retries=1000)}
        service = await trial.create(SERVE.format(listens_on), ports=[port], **health, **options)
        (task,) = (await service.wait_converged(timeout=PATIENCE_S)).tasks
        host, number = await trial.cluster.address(task, target)
        async with await trio.open_tcp_stream(host, number) as stream:
            return (await stream.receive_some()).decode().strip()

    return observe


def counts_attempts(mode: Any) -> Callable[[Trial], Awaitable[str]]:
    async def observe(trial: Trial) -> str:
        service = await trial.create("exit 3", mode=mode, restart_max_attempts=1, restart_delay=0.1)
        await trial.failure(service)
        await trio.sleep(0.5)  # no further task may follow
        return " ".join(str(task.exit_code) for task in await service.tasks())

    return observe


async def finds_the_gateway(trial: Trial) -> str:
    await trial.cluster.networks.create("inner")
    found = await trial.output(LOOK_UP, hosts=["outside:host-gateway"], networks=["inner"])
    return "an address" if re.fullmatch(r"[0-9.]+", found) else found


async def reads_a_secret(trial: Trial) -> str:
    await trial.cluster.secrets.create("key", "s3cret\n")
    return await trial.output('cat "$PYSWARM_SECRETS_DIR/key"', secrets=["key"])


async def gets_its_stop_signal(trial: Trial) -> str:
    script = 'cd "$PYSWARM_MOUNT_1"; trap "echo stopped > f; exit" USR1; touch up; '
    mounts = [Mount("/data", trial.name)]
    service = await trial.create(
        script + "while sleep 0.1; do :; done",
        mounts=mounts,
        stop_signal="SIGUSR1",
        stop_grace_period=PATIENCE_S,
    )
    wait = 'cd "$PYSWARM_MOUNT_1"; until test {}; do sleep 0.1; done; cat f; true'
    await trial.output(wait.format("-e up"), mounts=mounts)
    await service.remove()
    return await trial.output(wait.format("-s f"), mounts=mounts)


async def deploys_a_program_that_exits(trial: Trial) -> str:
    restart = {"restart_policy": {"condition": "none"}}
    service = {"image": trial.image, "command": "busybox false", "deploy": restart}
    file = trial.directory / "exits.yml"
    file.write_text(json.dumps({"services": {"web": service}}))
    stack = await trial.cluster.stacks.deploy("exits", file, resolve_image="never")
    (outcome,) = (await stack.wait_converged(timeout=PATIENCE_S, check=False)).outcomes
    return type(outcome).__name__


async def leaves_nothing_of_a_stack(trial: Trial) -> str:
    sleep = {"image": trial.image, "command": "busybox sleep 600", "stop_signal": "SIGKILL"}
    job = {**sleep, "deploy": {"mode": "replicated-job"}}
    services = {"web": sleep, "running": job, "done": {**job, "command": "busybox true"}}
    file = trial.directory / "stack.yml"
    file.write_text(json.dumps({"services": services}))
    stack = await trial.cluster.stacks.deploy("shop", file, resolve_image="never")
    expected = [TaskState.RUNNING, TaskState.RUNNING, TaskState.COMPLETE]
    tasks = []
    while sorted(task.state for task in tasks) != expected:
        await trio.sleep(0.1)
        tasks = await stack.tasks()
    ids = [task.id for task in tasks]
    await stack.remove(timeout=PATIENCE_S)
    running = [task for task in await trial.cluster.tasks.list() if task.state is TaskState.RUNNING]
    stacks = [one for one in await trial.cluster.stacks.list() if one.name == stack.name]
    left = [*stacks, *(task for task in running if task.id in ids)]
    return " ".join(one.name for one in left) or "nothing"


CASES = {
    "user": prints(USER, 'echo "$(id -u):$(id -g)"', "user", user=USER),
    "user-unknown": prints("0", "id -g", "user that is an unknown number", user="4321"),
    "capability-of-a-user": prints(
        "0" * 16,
        STATUS.format("CapEff"),
        "capability_add with another user",
        user=USER,
        cap_add=["NET_RAW"],
    ),
    "workdir-missing": prints("/opt/a/b", "pwd", "workdir that is missing", workdir="/opt/a/b"),
    "workdir-in-a-volume": prints(
        "/data/a", "pwd", "workdir that is missing", workdir="/data/a", mounts=[Mount("/data")]
    ),
    "input-open": prints("open", "timeout 1 cat || echo open", "open_stdin", open_stdin=True),
    "groups": prints("77", "id -G | grep -ow 77", "groups", groups=["77"]),
    "volume-keeps-data": Case(reads_earlier_data('cat "$PYSWARM_MOUNT_1/sub/f"'), "kept"),
    "volume-subpath": Case(
        reads_earlier_data('cat "$PYSWARM_MOUNT_1/f"', volume=VolumeOptions(subpath="sub")),
        "kept",
        "mounts.volume.subpath",
    ),
    "volume-at-its-target": prints(
        "written", "cd /data && echo written > f && cat f", "mounts.target", mounts=["new:/data"]
    ),
    "volume-anonymous": prints("written", WRITE, mounts=[Mount("/data")]),
    "volume-of-a-user": prints("written", WRITE, USERS_VOLUME, user=USER, mounts=["home:/tmp"]),
    "volume-new-to-the-image": prints(
        "written", WRITE, USERS_VOLUME, user=USER, mounts=["fresh:/data"]
    ),
    "volume-of-a-named-user": Case(writes_as_a_named_user, "written", USERS_VOLUME),
    "volume-read-only": prints(
        "Read-only", IS_READ_ONLY.format("/data"), "mounts.read_only", mounts=["fixed:/data:ro"]
    ),
    "bind": Case(writes_to_the_host(), "written"),
    "bind-created": Case(
        writes_to_the_host(create_mountpoint=True), "written", "mounts.bind.create_mountpoint"
    ),
    "tmpfs": prints("written", WRITE, mounts=[Mount("/scratch", type=MountType.TMPFS)]),
    "tmpfs-of-a-user": prints("written", WRITE, "user", user=USER, mounts=tmpfs(size_bytes=2**20)),
    "tmpfs-size": prints(
        "No space",
        "dd if=/dev/zero of=/scratch/f bs=1M count=2 2>&1 | grep -o 'No space'",
        "mounts.tmpfs.size_bytes",
        mounts=tmpfs(size_bytes=2**20),
    ),
    "tmpfs-mode": prints(
        "750", "stat -c %a /scratch", "mounts.tmpfs.mode", mounts=tmpfs(mode=0o750)
    ),
    "tmpfs-options": prints(
        "ran",
        "cd /scratch && echo 'echo ran' > f && chmod +x f && ./f",
        "mounts.tmpfs.options",
        mounts=tmpfs(options='[["exec"]]'),
    ),
    "read-only-root": prints("Read-only", IS_READ_ONLY.format("/etc"), "read_only", read_only=True),
    "read-only-scratch": prints("none", LIST_WRITABLE, "read_only", read_only=True),
    "read-only-with-tmpfs": prints(
        "written",
        WRITE,
        "read_only",
        read_only=True,
        mounts=[Mount("/run", type=MountType.TMPFS)],
    ),
    "tmpfs-not-executable": prints(
        "denied",
        "cd /scratch && echo 'echo ran' > f && chmod +x f && ./f 2>&1 | grep -o denied",
        "mounts.target",
        mounts=tmpfs(),
    ),
    "tmpfs-empty": prints(
        "empty",
        "test -e /etc/passwd || echo empty",
        "mounts.target",
        mounts=[Mount("/etc", type=MountType.TMPFS)],
    ),
    "hostname": prints("inner", "hostname", "hostname", hostname="inner"),
    "secret": Case(reads_a_secret, "s3cret"),
    "health-passes": Case(waits_for_health(**FAST), "Converged"),
    "health-fails": Case(fails_its_health_check, "unhealthy"),
    "health-start-interval": Case(
        waits_for_health(interval=600.0, start_interval=0.2),
        "Converged",
        "healthcheck.start_interval",
    ),
    "health-probe": Case(
        answers("8003", "$PYSWARM_PORT_8003_TCP", ready="tcp:8003"), "hello", "ready"
    ),
    "hosts": prints("192.0.2.7", LOOK_UP, "hosts", hosts=["outside:192.0.2.7"]),
    "hosts-gateway": Case(finds_the_gateway, "an address", "hosts"),
    "dns": prints(
        "example.com",
        "grep -o example.com /etc/resolv.conf",
        "dns",
        dns=DNSConfig(search=("example.com",)),
    ),
    "port-ingress": Case(answers("18000:8000", "8000"), "hello"),
    "port-ingress-variable": Case(answers("8001", "$PYSWARM_PORT_8001_TCP"), "hello"),
    "port-host": Case(answers("18002:8002@host", "$PYSWARM_PORT_8002_TCP"), "hello"),
    "port-host-chosen": Case(answers("8005@host", "$PYSWARM_PORT_8005_TCP"), "hello"),
    "port-host-network": Case(
        answers("18004:8004@host", "$PYSWARM_PORT_8004_TCP", networks=["host"]), "hello"
    ),
    "port-host-network-probe": Case(
        answers("18006:8006@host", "$PYSWARM_PORT_8006_TCP", networks=["host"], ready="tcp:8006"),
        "hello",
        "ready",
    ),
    "memory-within-limit": prints("fine", "echo fine", limit_memory="64M"),
    "memory-beyond-limit": prints(  # dd keeps its buffer, since memory is polled without cgroups
        "exit 137", "exec dd if=/dev/zero of=/dev/null bs=200M", limit_memory="32M"
    ),
    "cpu-limit": prints("throttled", BURN, "resources.limits.nano_cpus", limit_cpu=0.1),
    "pids-limit": prints("can't fork", FORK, "resources.limits.pids", limit_pids=20),
    "ulimits": prints("123", "ulimit -n", ulimits=[Ulimit("nofile", 123, 123)]),
    "sysctls": prints(
        "4321", "cat /proc/sys/kernel/msgmax", "sysctls", sysctls={"kernel.msgmax": "4321"}
    ),
    "oom-score": prints("500", "cat /proc/self/oom_score_adj", "oom_score_adj", oom_score_adj=500),
    "no-new-privileges": prints(
        "1",
        STATUS.format("NoNewPrivs"),
        "privileges.no_new_privileges",
        privileges=Privileges(no_new_privileges=True),
    ),
    "terminal": prints("terminal", "test -t 1 && echo terminal", tty=True),
    "restarts-replicated": Case(counts_attempts("replicated"), "3 3"),
    "restarts-global": Case(counts_attempts("global"), "3 3"),
    "restarts-job": Case(counts_attempts("replicated-job"), "3 3"),
    "restarts-global-job": Case(counts_attempts("global-job"), "3 3", JOB_RESTARTS),
    "restarts-parallel-job": Case(counts_attempts(ReplicatedJob(2, 2)), "3 3 3 3", JOB_RESTARTS),
    "job-slots": prints(
        "0 1 2", "echo $PYSWARM_TASK_SLOT", mode=ReplicatedJob(2, 3), restart_condition="on-failure"
    ),
    "job-global": prints(
        "job-global.0", "echo $PYSWARM_SERVICE_NAME.$PYSWARM_TASK_SLOT", mode="global-job"
    ),
    "job-exit-code": prints("exit 7", "exit 7"),
    "stack-that-exits": Case(deploys_a_program_that_exits, "Failed"),
    "removal-of-a-service": Case(gets_its_stop_signal, "stopped"),
    "removal-of-a-stack": Case(leaves_nothing_of_a_stack, "nothing"),
}


async def run_case(trial: Trial, case: Case) -> dict[str, Any]:
    result, refusal = f"no result within {PATIENCE_S} s", ""
    try:
        with trio.move_on_after(PATIENCE_S):
            result = await case.observe(trial)
    except Unimplemented as error:
        result, refusal = "", str(error)
    except (SwarmError, OSError, ValueError) as error:
        result = repr(error)
    for service in trial.services:
        if await trial.cluster.services.get(service.id, default=None):
            await service.remove()
    return {"result": result, "refusal": refusal, "warnings": trial.warnings}


async def main(backend: str, directory: str, engine: str = "") -> None:
    if backend == "swarm":
        opening = Cluster.connect(engine, write=True)
    else:
        executor = ContainerExecutor(engine) if engine else ProcessExecutor()
        opening = Cluster.init(executor=executor, listen_addr="127.0.0.1:0")
    image = "localhost/busybox:latest" if engine else "busybox"
    cells: dict[str, Any] = {}
    limiter = trio.CapacityLimiter(CONCURRENT_MAX if engine else len(CASES))

    async def fill(name: str) -> None:
        async with limiter:
            cells[name] = await run_case(Trial(cluster, image, name, Path(directory)), CASES[name])

    async with opening as cluster, trio.open_nursery() as nursery:
        # A process counts as started after a second. While the other cases start, its exit could
        # be noticed later than that.
        await fill("stack-that-exits")
        for name in [name for name in CASES if name not in cells]:
            nursery.start_soon(fill, name)
    print(json.dumps(cells))


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
