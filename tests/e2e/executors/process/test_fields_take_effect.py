"""A task can observe each field that the process executor supports.

Each script runs twice: with the field, and in a task that differs only in lacking it.
"""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import attrs
import pytest

from pyswarm import ProcessExecutor, blocking, service_spec
from pyswarm.executors import Image
from pyswarm.executors.field_support import PROCESSES
from pyswarm.model import (
    BindOptions,
    DNSConfig,
    GenericResource,
    Healthcheck,
    Mount,
    MountType,
    Privileges,
    TmpfsOptions,
    Ulimit,
    VolumeOptions,
)
from support.field_effects import supported_fields, without
from support.swarms import WAIT_S

pytestmark = pytest.mark.long

NOT_OBSERVABLE = {
    "init": "every task has a supervisor that reaps its orphans",
    "registry_auth": "a process has no image to pull",
    "mounts.bind.read_only_force_recursive": "it differs from the default only before Linux 5.12",
    "mounts.volume.driver": "the only driver is the default one",
    "mounts.volume.labels": "they describe the volume to operators",
    "resources.reservations.nano_cpus": "it is for the scheduler",
    "resources.reservations.memory_bytes": "it is for the scheduler",
}

HAS_CGROUPS_V1 = os.path.isdir("/sys/fs/cgroup/memory")


class Sees:
    """A script, and what it prints in a service with these keywords. ``container`` and
    ``resources`` set the fields that have no keyword."""

    def __init__(self, expected, script, container=(), resources=(), **keywords):
        self.expected, self.container, self.resources = expected, dict(container), dict(resources)
        self.keywords = {"image": "host", "command": ["sh", "-c", script], **keywords}

    def spec(self, host):
        spec = service_spec("job", mode="replicated-job", restart_condition="none", **self.keywords)
        mounts = [
            attrs.evolve(mount, source=mount.source.replace("/HOST", str(host)))
            for mount in spec.task.container.mounts
        ]
        container = attrs.evolve(spec.task.container, mounts=mounts, **self.container)
        resources = attrs.evolve(spec.task.resources, **self.resources)
        return attrs.evolve(
            spec, task=attrs.evolve(spec.task, container=container, resources=resources)
        )


def bind(source="/HOST", read_only=False, **options):
    return [Mount("/data", source, MountType.BIND, read_only, bind=BindOptions(**options))]


def volume(name="", target="/data", **options):
    return [Mount(target, name, volume=VolumeOptions(**options))]


def tmpfs(**options):
    return [Mount("/data", type=MountType.TMPFS, tmpfs=TmpfsOptions(**options))]


def status(key):
    return f"awk '/^{key}:/ {{print $2}}' /proc/self/status"


def cgroup(v1, v2=None):
    """Return a script that prints a setting of its own cgroup."""
    controller, file = (v1.partition(".")[0], v1) if HAS_CGROUPS_V1 else ("", v2 or v1)
    group = f"grep -E '^[0-9]+:{controller}[:,]' /proc/self/cgroup | cut -d: -f3"
    return f"cut -d' ' -f1 /sys/fs/cgroup/{controller}$({group})/{file}"


MIB = 2**20
SIZE = "df -k --output=size /data | tail -1"
# A failed health check makes the node stop the task, once the task has set its traps.
UNTIL_STOPPED = "touch /data/up; while :; do sleep 0.1; done"
STOPPED = {
    "healthcheck": Healthcheck(("CMD-SHELL", "! test -e /data/up"), interval=0.1, retries=1),
    "mounts": volume(),
}

CASES = {
    "image": Sees("app", "echo $IMAGE", image="app"),
    "command": Sees("ran", "echo ran", image="app"),
    "args": Sees("first", "echo $0", args=["first"]),
    "env": Sees("blue", "echo $COLOUR", env={"COLOUR": "blue"}),
    "dir": Sees("/usr", "pwd", workdir="/usr"),
    "user": Sees("1234", "id -u", user="1234"),
    "groups": Sees("77", "id -G | grep -ow 77", groups=["77"]),
    "hostname": Sees("inner", "uname -n", hostname="inner"),
    "secrets": Sees("tulip", "cat /run/secrets/key", secrets=["key"]),
    "configs": Sees("rose", "cat /site", configs=["site"]),
    "stop_signal": Sees(
        "USR1", f"trap 'echo USR1; exit' USR1; {UNTIL_STOPPED}", stop_signal="SIGUSR1", **STOPPED
    ),
    "stop_grace_period": Sees(
        "began",
        f"echo began; trap 'sleep 4; echo ended; exit' TERM; {UNTIL_STOPPED}",
        stop_grace_period=0.1,
        **STOPPED,
    ),
    "healthcheck": Sees(
        "checked",
        "for i in $(seq 80); do test -e /data/checked || sleep 0.1; done; ls /data | grep checked",
        healthcheck=Healthcheck(("CMD", "touch", "/data/checked"), interval=0.1),
        mounts=volume(),
    ),
    "tty": Sees("terminal", "test -t 1 && echo terminal", tty=True),
    "read_only": Sees("read-only", "test -w /etc || echo read-only", read_only=True),
    "hosts": Sees("192.0.2.7", "grep -o 192.0.2.7 /etc/hosts", hosts=["outside:192.0.2.7"]),
    "dns": Sees("a.test", "grep -o a.test /etc/resolv.conf", dns=DNSConfig(search=("a.test",))),
    "sysctls": Sees("4321", "cat /proc/sys/kernel/msgmax", sysctls={"kernel.msgmax": "4321"}),
    "capability_add": Sees(
        "0000000000000001", status("CapEff"), cap_drop=["ALL"], cap_add=["CHOWN"]
    ),
    "capability_drop": Sees("0000000000000000", status("CapEff"), cap_drop=["ALL"]),
    "ulimits": Sees("123", "ulimit -n", ulimits=[Ulimit("nofile", 123, 123)]),
    "oom_score_adj": Sees("567", "cat /proc/self/oom_score_adj", oom_score_adj=567),
    "pids_limit": Sees("50", cgroup("pids.max"), container={"pids_limit": 50}),
    "privileges.no_new_privileges": Sees(
        "1", status("NoNewPrivs"), privileges=Privileges(no_new_privileges=True)
    ),
    "mounts.target": Sees("file", "ls /data/inner", mounts=bind()),
    "mounts.source": Sees("file", "ls /data/sub", mounts=volume("filled")),
    "mounts.type": Sees(
        "/", "findmnt -no FSROOT /data | tail -1", mounts=[Mount("/data", type=MountType.TMPFS)]
    ),
    "mounts.read_only": Sees(
        "read-only", "test -w /data || echo read-only", mounts=bind(read_only=True)
    ),
    "mounts.bind.propagation": Sees(
        "shared", "findmnt -no PROPAGATION /data | tail -1", mounts=bind(propagation="shared")
    ),
    "mounts.bind.non_recursive": Sees(
        "0", "ls /data/inner | wc -l", mounts=bind(non_recursive=True)
    ),
    "mounts.bind.create_mountpoint": Sees(
        "0", "ls /data | wc -l", mounts=bind("/HOST/new", create_mountpoint=True)
    ),
    "mounts.bind.read_only_non_recursive": Sees(
        "writable",
        "test -w /data/inner && echo writable",
        mounts=bind(read_only=True, read_only_non_recursive=True),
    ),
    "mounts.volume.no_copy": Sees(
        "755", "stat -c %a /var/tmp", mounts=volume(target="/var/tmp", no_copy=True)
    ),
    "mounts.volume.driver_options": Sees(
        "2048",
        SIZE,
        mounts=volume(driver_options={"type": "tmpfs", "device": "tmpfs", "o": "size=2m"}),
    ),
    "mounts.volume.subpath": Sees("file", "ls /data", mounts=volume("filled", subpath="sub")),
    "mounts.tmpfs.size_bytes": Sees("1024", SIZE, mounts=tmpfs(size_bytes=MIB)),
    "mounts.tmpfs.mode": Sees("750", "stat -c %a /data", mounts=tmpfs(mode=0o750)),
    "mounts.tmpfs.options": Sees(
        "ran", "cp /bin/echo /data && /data/echo ran", mounts=tmpfs(options='[["exec"]]')
    ),
    "resources.limits.nano_cpus": Sees(
        "50000", cgroup("cpu.cfs_quota_us", "cpu.max"), limit_cpu=0.5
    ),
    "resources.limits.memory_bytes": Sees(
        str(64 * MIB), cgroup("memory.limit_in_bytes", "memory.max"), limit_memory="64M"
    ),
    "resources.limits.pids": Sees("50", cgroup("pids.max"), limit_pids=50),
    "resources.swap_bytes": Sees(
        str(65 * MIB if HAS_CGROUPS_V1 else MIB),
        cgroup("memory.memsw.limit_in_bytes", "memory.swap.max"),
        resources={"swap_bytes": MIB},
        limit_memory="64M",
    ),
    "resources.memory_swappiness": Sees(
        "17", cgroup("memory.swappiness"), resources={"memory_swappiness": 17}, limit_memory="64M"
    ),
    "resources.reservations.generic": Sees("1", "echo $DOCKER_RESOURCE_SEAT", generic={"seat": 1}),
}


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    """A shared mount, with another mount below it."""
    if os.geteuid() != 0 or not os.access("/sys/fs/cgroup", os.W_OK):
        pytest.skip("this needs root, with namespaces and cgroups")
    directory = tmp_path_factory.mktemp("host")
    with ExitStack() as stack:
        for path in (directory, directory / "inner"):
            path.mkdir(exist_ok=True)
            subprocess.run(["mount", "--make-shared", "-t", "tmpfs", "tmpfs", path], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", path], check=True)
        (directory / "inner/file").touch()
        yield directory


@pytest.fixture
def cluster(host: Path):
    images = {"app": Image(("true",), env={"IMAGE": "app"}), "host": Image()}
    executor = ProcessExecutor(images=images, generic=[GenericResource("seat", 2)])
    with blocking.Cluster.init(executor=executor) as cluster:
        cluster.secrets.create("key", "tulip\n")
        cluster.configs.create("site", "rose\n")
        yield cluster


def output_of(cluster, spec) -> str:
    job = cluster.services.create(spec)
    try:
        print(job.wait_converged(timeout=WAIT_S, check=False))  # pytest shows it if the test fails
        return " ".join(line.text.strip() for line in job.logs(stderr=False))
    finally:
        job.remove()


def test_every_supported_field_has_a_case() -> None:
    assert sorted([*CASES, *NOT_OBSERVABLE]) == sorted(supported_fields(PROCESSES))


@pytest.mark.parametrize("name", CASES)
def test_a_task_observes_the_field(cluster, host: Path, name: str) -> None:
    if name == "resources.memory_swappiness" and not HAS_CGROUPS_V1:
        pytest.skip("cgroups v2 have no swappiness")
    spec, expected = CASES[name].spec(host), CASES[name].expected
    if any(mount.source == "filled" for mount in spec.task.container.mounts):
        fill = ["sh", "-c", "mkdir /data/sub && touch /data/sub/file"]
        cluster.run(fill, image="host", mounts=volume("filled"))
    assert output_of(cluster, attrs.evolve(spec, task=without(spec.task, name))) != expected
    assert output_of(cluster, spec) == expected


def test_a_mount_with_propagation_can_cover_mounts_of_the_host(cluster, host: Path) -> None:
    options = BindOptions(propagation="slave")
    mount = Mount(str(host), str(host / "inner"), MountType.BIND, bind=options)
    case = Sees("file", f"ls {host}", mounts=[mount])
    assert output_of(cluster, case.spec(host)) == case.expected
