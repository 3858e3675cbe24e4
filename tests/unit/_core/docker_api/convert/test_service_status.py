"""Running, desired and completed task counts in cases that no recording covers."""

from __future__ import annotations

import pytest

from pyswarm._core.docker_api.convert import show_service_status
from pyswarm.model import (
    ContainerSpec,
    Global,
    GlobalJob,
    JobStatus,
    Replicated,
    ReplicatedJob,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskState,
)
from pyswarm.model.specs import ServiceMode

SPEC = TaskSpec(ContainerSpec("x"))
TASKS = [
    (TaskState.RUNNING, TaskState.RUNNING),
    (TaskState.RUNNING, TaskState.SHUTDOWN),  # it is being stopped
    (TaskState.READY, TaskState.READY),  # its restart is delayed
    (TaskState.FAILED, TaskState.SHUTDOWN),
    (TaskState.STARTING, TaskState.COMPLETE),
    (TaskState.COMPLETE, TaskState.COMPLETE),
]


@pytest.mark.parametrize(
    ("mode", "counts"),
    [
        (Replicated(7), (2, 7, 0)),
        (Global(), (2, 1, 0)),
        (ReplicatedJob(3, 9), (2, 3, 1)),
        (GlobalJob(), (2, 1, 1)),
    ],
    ids=str,
)
def test_service_status_counts_running_desired_and_completed_tasks(
    mode: ServiceMode, counts: tuple[int, int, int]
) -> None:
    is_job = isinstance(mode, (ReplicatedJob, GlobalJob))
    service = Service(
        "s", ServiceSpec("web", SPEC, mode), job_status=JobStatus(1) if is_job else None
    )
    tasks = [
        Task(str(at), "s", SPEC, state=state, desired_state=desired, job_iteration=run)
        for run in ((0, 1) if is_job else (None,))  # an earlier run does not count
        for at, (state, desired) in enumerate(TASKS)
    ]
    status = show_service_status(service, tasks)
    assert (status["RunningTasks"], status["DesiredTasks"], status["CompletedTasks"]) == counts


def test_a_cancelled_job_desires_no_task() -> None:
    spec = ServiceSpec("job", SPEC, ReplicatedJob(3, 9))
    job = Service("s", spec, job_status=JobStatus(is_cancelled=True))
    assert show_service_status(job, [])["DesiredTasks"] == 0
