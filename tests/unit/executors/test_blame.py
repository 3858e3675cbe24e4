"""Which failed starts the built-in executors put down to the spec, and when they pull early."""

import errno
from types import SimpleNamespace

import pytest

from pyswarm.errors import TaskRejected
from pyswarm.executors import ContainerExecutor
from pyswarm.executors.blame import details_of_refusal, explained_by_spec
from pyswarm.executors.guard import ExecutorGuard
from pyswarm.executors.process.supervised import start_error
from pyswarm.model import Task, TaskSpec


@pytest.mark.parametrize(
    ("status", "message", "is_explained"),
    [
        (400, 'invalid mount config for type "bind": bind source path does not exist', True),
        (400, "range of CPUs is from 0.01 to 2.00", True),
        (500, "unable to find user app: no matching entries in passwd file", True),
        (500, "Bind for 0.0.0.0:80 failed: port is already allocated", True),
        (500, "mkdir /var/lib/docker/overlay2/1f-init: read-only file system", False),
        (500, "error creating mount source path '/srv/a': no space left on device", False),
        (500, "failed to create shim task: OCI runtime create failed: cannot fork", False),
        (500, "error creating mount source path '/srv/a': read-only file system", True),
        (500, "error creating mount source path '/srv/a': too many open files", False),
        (500, "failed to initialize logging driver: open 1f.log: read-only file system", False),
    ],
)
def test_only_a_need_of_the_spec_explains_an_engines_refusal(status, message, is_explained):
    assert bool(details_of_refusal(message, status)) is is_explained


@pytest.mark.parametrize(
    ("message", "setting"),
    [
        ("failed to initialize logging driver: connection refused", "LogConfig"),
        ("open sysctl net.ipv4.ip_unprivileged_port_start file: permission denied", "Sysctls"),
    ],
)
def test_a_default_of_the_engine_is_no_need_of_the_spec(message, setting):
    assert details_of_refusal(message, 500, {setting: {"some": "value"}})
    assert not details_of_refusal(message, 500, {setting: None})


@pytest.mark.parametrize(
    ("number", "is_explained"), [(errno.EINVAL, True), (errno.EROFS, False), (errno.ENOSPC, False)]
)
def test_a_fault_of_the_node_during_a_check_of_the_spec_is_not_excused(number, is_explained):
    with pytest.raises(TaskRejected) as raised, explained_by_spec():
        try:
            raise OSError(number, "failed")
        except OSError:
            raise TaskRejected("the socket for its grants cannot be made") from None
    assert bool(raised.value.details) is is_explained


@pytest.mark.parametrize(("directory", "is_explained"), [("/srv/app", True), ("/own", False)])
def test_only_a_directory_of_the_spec_explains_a_failed_start(directory, is_explained):
    launch = SimpleNamespace(argv=("app",), directory=directory, own_directory="/own")
    assert bool(start_error(launch, "chdir", errno.ENOENT, "").details) is is_explained


class Pulling(ContainerExecutor):
    async def prepare(self, task, /):
        raise AssertionError("a pull prepares nothing")

    async def _pull_for_update(self, image, auth):
        self.pulled = image


class Renamed(Pulling):
    pass


class WithLogin(Pulling):
    async def prepare(self, task, /):
        await super().prepare(task)


@pytest.mark.parametrize(("kind", "pulls"), [(Pulling, True), (Renamed, True), (WithLogin, False)])
async def test_only_an_executor_without_a_custom_prepare_pulls_early(tmp_path, kind, pulls):
    executor = kind(f"unix://{tmp_path}/engine.sock")
    await ExecutorGuard(executor).pull_for_update(Task("t", "s", TaskSpec()), "app:2", "")
    assert hasattr(executor, "pulled") is pulls
