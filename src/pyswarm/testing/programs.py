"""More checks for executors that run programs, with a POSIX shell.

They apply with and without root; in both cases a task learns the real path of a mount from
``PYSWARM_MOUNT_<n>``. Use them with :class:`.executors.ShellBehaviours`, whose image must have no
command of its own::

    await check_executor(MyExecutor, ShellBehaviours(), checks=PROGRAM_CHECKS)
"""

from __future__ import annotations

import io
import tarfile

import attrs

from pyswarm._core.agent import TaskContext, TaskFailed, TaskRejected, swarm_environment
from pyswarm._core.agent.abilities import (
    AttachesToTasks,
    CopiesFiles,
    DeclaresFields,
    Execution,
    HasVolumes,
    ListsProcesses,
    RunsCommands,
    TakesSignals,
)
from pyswarm.errors import FailedPrecondition, NotFound
from pyswarm.model.engine import Command
from pyswarm.model.resources import GenericResource
from pyswarm.model.specs import ContainerSpec, Mount, Ulimit, VolumeOptions
from pyswarm.model.states import MountType
from pyswarm.testing.executors import Bench, Check, ShellBehaviours
from pyswarm.testing.expected_errors import expecting
from pyswarm.testing.fields import treats_fields_as_declared

__all__ = [
    "wants_a_command",
    "works_where_it_is_told",
    "keeps_volumes",
    "mounts_what_volumes_ask_for",
    "forgets_volumes_without_a_name",
    "gives_memory_to_write_to",
    "binds_what_is_there",
    "sets_limits",
    "heeds_the_stop_signal",
    "names_generic_resources",
    "counts_what_it_uses",
    "runs_commands",
    "lists_processes",
    "takes_signals",
    "manages_volumes",
    "attaches_to_what_runs",
    "copies_files",
    "PROGRAM_CHECKS",
]


def _shell(bench: Bench, script: str, **fields: object) -> ContainerSpec:
    assert isinstance(bench.behaviours, ShellBehaviours), "these checks are for programs"
    return attrs.evolve(bench.behaviours.shell(script), **fields)  # type: ignore[arg-type]


async def wants_a_command(bench: Bench) -> None:
    """Check that a task without a command is rejected."""
    container = attrs.evolve(_shell(bench, ""), command=())
    assert await bench._refusal(container) == "No command specified"


async def works_where_it_is_told(bench: Bench) -> None:
    """Check that ``dir`` sets the working directory, and that the default is not shared."""
    assert await bench.run(_shell(bench, "pwd", dir="/")) == ["/"]
    script = "test -e mine && echo shared; touch mine && echo writable"
    for _ in range(2):  # each task works in a directory of its own
        assert await bench.run(_shell(bench, script)) == ["writable"]


async def keeps_volumes(bench: Bench) -> None:
    """Check that a named volume keeps its files from one task to the next."""
    volume = (Mount("/data", "kit-volume"),)
    write, read = "echo kept > ${PYSWARM_MOUNT_1:?}/f", "cat ${PYSWARM_MOUNT_1:?}/f"
    await bench.run(_shell(bench, write, mounts=volume))
    assert await bench.run(_shell(bench, read, mounts=volume)) == ["kept"]


async def mounts_what_volumes_ask_for(bench: Bench) -> None:
    """Check, if driver options are supported, that tasks share a mount until the last one ends."""
    options = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,mode=711"}
    mounts = (Mount("/data", "kit-mounted", volume=VolumeOptions(driver_options=options)),)
    declared = bench.executor.honours if isinstance(bench.executor, DeclaresFields) else {}
    if str(declared.get("mounts.volume.driver_options")) == "refused":
        refusal = await bench._refusal(_shell(bench, "true", mounts=mounts))
        assert refusal.startswith("mounts.volume.driver_options is asked for"), refusal
        return
    first = "cd ${PYSWARM_MOUNT_1:?} && touch f && stat -c %a . && sleep 1000"
    id = await bench.start(_shell(bench, first, mounts=mounts))
    await bench.line(id, "711")
    assert await bench.run(_shell(bench, "ls ${PYSWARM_MOUNT_1:?}", mounts=mounts)) == ["f"]
    await bench.executor.terminate(id)
    again = (Mount("/data", "kit-mounted"),)  # the volume keeps the options of its creation
    script = "stat -c %a ${PYSWARM_MOUNT_1:?}; ls -A ${PYSWARM_MOUNT_1:?}"
    assert await bench.run(_shell(bench, script, mounts=again)) == ["711"]


async def forgets_volumes_without_a_name(bench: Bench) -> None:
    """Check that each task gets a new, empty anonymous volume."""
    script = "ls -A ${PYSWARM_MOUNT_1:?}; touch ${PYSWARM_MOUNT_1:?}/f && echo written"
    for _ in range(2):
        assert await bench.run(_shell(bench, script, mounts=(Mount("/data"),))) == ["written"]


async def gives_memory_to_write_to(bench: Bench) -> None:
    """Check that a tmpfs mount is writable, and empty for each task."""
    mounts = (Mount("/tm", type=MountType.TMPFS),)
    script = "ls -A ${PYSWARM_MOUNT_1:?}; touch ${PYSWARM_MOUNT_1:?}/f && echo written"
    for _ in range(2):
        assert await bench.run(_shell(bench, script, mounts=mounts)) == ["written"]


async def binds_what_is_there(bench: Bench) -> None:
    """Check that a bind mount shows its source, and that a missing source is rejected."""
    bind_mounts = (Mount("/mnt", "/", type=MountType.BIND),)
    assert "etc" in await bench.run(_shell(bench, "ls ${PYSWARM_MOUNT_1:?}", mounts=bind_mounts))
    missing = (Mount("/mnt", "/proc/nonexistent", type=MountType.BIND),)
    assert await bench._refusal(_shell(bench, "true", mounts=missing)) == (
        'invalid mount config for type "bind": bind source path does not exist: /proc/nonexistent'
    )


async def sets_limits(bench: Bench) -> None:
    """Check that soft and hard ulimits apply."""
    limits = (Ulimit("nofile", 99, 199),)
    script = "ulimit -Sn; ulimit -Hn"
    assert await bench.run(_shell(bench, script, ulimits=limits)) == ["99", "199"]


async def heeds_the_stop_signal(bench: Bench) -> None:
    """Check that ``shutdown`` sends the task's ``stop_signal``."""
    script = "trap 'exit 9' USR1; echo ready; while :; do sleep 60 & wait; done"
    id = await bench.start(_shell(bench, script, stop_signal="SIGUSR1"), grace=1000.0)
    await bench.line(id, "ready")
    await bench.executor.shutdown(id)
    await bench.ended(id, 9)


async def names_generic_resources(bench: Bench) -> None:
    """Check that assigned generic resources appear in ``DOCKER_RESOURCE_*`` variables."""
    generic = (GenericResource("gpu", names=("u1", "u2")), GenericResource("fpga", 3))
    script = "echo $DOCKER_RESOURCE_GPU $DOCKER_RESOURCE_FPGA"
    context = bench.task(_shell(bench, script))
    task = attrs.evolve(context.task, assigned_generic=generic)
    env = swarm_environment(task, context.node_id, context.hostname)
    context = attrs.evolve(context, task=task, env=env)
    assert await _printed(bench, context) == ["u1,u2 3"]


async def _printed(bench: Bench, task: TaskContext) -> list[str]:
    await bench.executor.prepare(task)
    await bench.executor.start(task.id)
    await bench.ended(task.id, 0)
    return [line.data.decode() async for line in bench.executor.logs(task.id)]


async def counts_what_it_uses(bench: Bench) -> None:
    """Check that ``stats`` reports a task's processes and memory."""
    id = await bench.start(_shell(bench, "sleep 1000 & echo ready; wait"))
    await bench.line(id, "ready")
    usage = await bench.executor.stats(id)
    assert usage.processes == 2, usage
    assert usage.memory_bytes > 0
    await bench.executor.terminate(id)


async def runs_commands(bench: Bench) -> None:
    """Check the streams and exit code of ``execute``, if the executor has that method."""
    executor = bench.executor
    if not isinstance(executor, RunsCommands):
        return
    id = await bench.running()
    script = "read a; echo $a; echo $a >&2; exit 4"
    command = Command(argv=("/bin/sh", "-c", script), stdin=True, stdout=True, stderr=True)
    execution = await executor.execute(id, command)
    await execution.feed(b"this\n")
    output = {"stdout": b"", "stderr": b""}
    while part := await execution.read():
        output[part[0]] += part[1]
    assert output == {"stdout": b"this\n", "stderr": b"this\n"}
    assert await execution.wait() == 4
    execution.close()
    await executor.shutdown(id)


async def lists_processes(bench: Bench) -> None:
    """Check that ``processes`` lists all of a task's processes, if the executor has that method."""
    executor = bench.executor
    if isinstance(executor, ListsProcesses):
        id = await bench.start(_shell(bench, "sleep 1000 & echo ready; wait"))
        await bench.line(id, "ready")
        assert len(set(await executor.processes(id))) == 2, "the shell and what it started"


async def takes_signals(bench: Bench) -> None:
    """Check that ``signal`` delivers a signal and rejects an unknown name, if it exists."""
    executor = bench.executor
    if not isinstance(executor, TakesSignals):
        return
    script = "trap 'echo heard' USR1; echo ready; while :; do sleep 60 & wait; done"
    id = await bench.start(_shell(bench, script))
    await bench.line(id, "ready")
    executor.signal(id, "SIGUSR1")
    await bench.line(id, "heard")
    with expecting(TaskRejected, "sent an unknown signal: expected TaskRejected"):
        executor.signal(id, "SIGNONE")


async def manages_volumes(bench: Bench) -> None:
    """Check that volumes can be created, listed and removed, if the executor manages volumes."""
    executor = bench.executor
    if not isinstance(executor, HasVolumes):
        return
    for _ in range(2):
        await executor.create_volume("kit-managed", {"for": "kit"})
    (created,) = [volume for volume in await executor.volumes() if volume.name == "kit-managed"]
    assert created.labels == {"for": "kit"}
    id = await bench.start(_shell(bench, "sleep 1000", mounts=(Mount("/data", "kit-managed"),)))
    assert "kit-managed" in executor.volumes_in_use
    with expecting(FailedPrecondition, "removed a volume in use: expected FailedPrecondition"):
        await executor.remove_volume("kit-managed")
    await executor.remove(id)
    await executor.remove_volume("kit-managed")
    with expecting(NotFound, "removed a volume twice: expected NotFound"):
        await executor.remove_volume("kit-managed")


async def attaches_to_what_runs(bench: Bench) -> None:
    """Check that a task with a terminal keeps reading when a client detaches and attaches again, if
    the executor has ``attach``."""
    executor = bench.executor
    if not isinstance(executor, AttachesToTasks):
        return
    script = "read a; echo heard $a; read b; exit 3"
    for tty in (False, True):
        id = await bench.start(_shell(bench, script, open_stdin=True, tty=tty))
        streams = await executor.attach(id)
        await streams.feed(b"this\n")
        assert b"heard this" in await _read(streams, b"heard this")
        if tty:
            streams.close()
            streams = await executor.attach(id)
        await streams.feed(b"\n")
        await _read(streams)
        assert await streams.wait() == 3
        streams.close()
        with expecting(TaskFailed, "attached to a task that has ended: expected TaskFailed"):
            await executor.attach(id)


async def _read(streams: Execution, until: bytes = b"") -> bytes:
    """Return the output, up to ``until`` or its end."""
    output = b""
    while not until or until not in output:
        if (part := await streams.read()) is None:
            break
        output += part[1]
    return output


async def copies_files(bench: Bench) -> None:
    """Check ``copy_in`` and ``copy_out``, if the executor has these methods."""
    executor = bench.executor
    if not isinstance(executor, CopiesFiles):
        return
    script = "until test -e /tmp/kit/go; do sleep 0.1; done; cat /tmp/kit/go; sleep 1000"
    id = await bench.start(_shell(bench, script))
    sent = io.BytesIO()
    with tarfile.open(fileobj=sent, mode="w") as archive:
        file = tarfile.TarInfo("kit/go")
        file.size, file.mode = 5, 0o640
        archive.addfile(file, io.BytesIO(b"here\n"))
    await executor.copy_in(id, "/tmp", sent.getvalue())
    await bench.line(id, "here")
    received = b"".join([part async for part in executor.copy_out(id, "/tmp/kit")])
    with tarfile.open(fileobj=io.BytesIO(received)) as archive:
        member = archive.getmember("kit/go")
        content = archive.extractfile(member)
        assert content is not None and content.read() == b"here\n"
        assert member.mode & 0o777 == 0o640
    for missing in ("/no/such", "/tmp/kit/none"):
        for copied in (
            anext(executor.copy_out(id, missing)),
            executor.copy_in(id, missing, received),
        ):
            with expecting(NotFound, f"{missing} does not exist: expected NotFound"):
                await copied
    await executor.terminate(id)


PROGRAM_CHECKS: tuple[Check, ...] = (
    wants_a_command,
    works_where_it_is_told,
    keeps_volumes,
    mounts_what_volumes_ask_for,
    forgets_volumes_without_a_name,
    gives_memory_to_write_to,
    binds_what_is_there,
    sets_limits,
    heeds_the_stop_signal,
    names_generic_resources,
    counts_what_it_uses,
    runs_commands,
    lists_processes,
    takes_signals,
    manages_volumes,
    attaches_to_what_runs,
    copies_files,
    treats_fields_as_declared,
)
"""All checks of programs, each independent of the others."""
