"""Which failed starts the built-in executors put down to the spec, and when they pull early."""

import pytest

from pyswarm.executors import ContainerExecutor
from pyswarm.executors.blame import details_of_refusal
from pyswarm.executors.guard import ExecutorGuard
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
    ],
)
def test_only_a_need_of_the_spec_explains_an_engines_refusal(status, message, is_explained):
    assert bool(details_of_refusal(message, status)) is is_explained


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
