"""Waits, dependencies, health, the dashboard and expiry agree on each state of a job."""

import pytest

from pyswarm import Blocked, Converged, DeadlineExceeded, Failed
from pyswarm._api.web.overview import service_row
from pyswarm._core.orchestrator import job_state
from pyswarm._core.orchestrator.depends_on import COMPLETED, awaited_services
from pyswarm._core.orchestrator.diagnosis import service_state, summarize
from pyswarm._core.orchestrator.job_state import JobState, read_run_status
from pyswarm.model import Service
from support.job_swarms import ON_WORKERS, job_swarm

GLOBAL = {"mode": "global-job"}
NO_RETRY = {"retry_exit_codes": []}
SLOW = {"env": {"SECONDS": "600"}}

# The job's keywords, and what is done after 5 s.
CASES = {
    JobState.SCHEDULED: [({"schedule": "@yearly"}, ""), ({**GLOBAL, "schedule": "@yearly"}, "")],
    JobState.RUNNING: [(SLOW, ""), ({**GLOBAL, "env": {"SECONDS_node-2": "600"}}, "")],
    JobState.SUSPENDED: [({"replicas": 3, "max_concurrent": 1}, "suspend")],
    JobState.NO_NODE: [({**GLOBAL, "constraints": ["node.labels.gpu==yes"]}, "")],
    JobState.EMPTY: [({}, "scale to 0")],
    JobState.COMPLETED: [
        ({"replicas": 3, "max_concurrent": 2}, ""),
        (GLOBAL, ""),
        (GLOBAL, "drain"),
        ({**GLOBAL, "constraints": ["services!=nothing"]}, ""),
    ],
    JobState.FAILED: [
        ({**NO_RETRY, "replicas": 2, "env": {"CODE_1": "1"}}, ""),
        ({**GLOBAL, **NO_RETRY, "env": {"SECONDS": "1", "CODE_node-2": "1"}}, "drain"),
        ({"restart_condition": "none", "constraints": ON_WORKERS}, "drain"),
    ],
    JobState.STOPPING: [({"env": {"STOP": "500"}, "stop_grace_period": "10m"}, "cancel")],
    JobState.CANCELLED: [
        ({"env": {"SECONDS": "1", "CODE": "1"}}, "cancel"),
        ({**GLOBAL, "env": {"SECONDS_node-1": "1"}}, "cancel and drain"),
    ],
}

# The outcome, whether dependents start, whether the job is removed, and the words of `ls` and of
# the dashboard.
TABLE = {
    JobState.SCHEDULED: (Converged, False, False, "scheduled", "scheduled"),
    JobState.RUNNING: (None, False, False, "running", "running"),
    JobState.SUSPENDED: (Blocked, False, False, "suspended", "suspended"),
    JobState.NO_NODE: (Blocked, False, False, "failing", "failing"),
    JobState.EMPTY: (Converged, True, True, "running", "idle"),
    JobState.COMPLETED: (Converged, True, True, "completed", "completed"),
    JobState.FAILED: (Failed, False, True, "failing", "failed"),
    JobState.STOPPING: (None, False, False, "stopping", "stopping"),
    JobState.CANCELLED: (Failed, False, True, "cancelled", "cancelled"),
}


def test_every_state_has_a_row():
    assert list(TABLE) == list(CASES) == list(JobState)
    for state, (outcome, releases, has_ended, *_) in TABLE.items():
        (row,) = [line for line in job_state.__doc__.splitlines() if line.startswith(state.value)]
        assert row.split()[-2:] == ["start" if releases else "wait", "yes" if has_ended else "no"]
        assert (outcome.__name__ if outcome else "none") in row


@pytest.mark.parametrize(
    ("state", "options", "action"),
    [
        pytest.param(state, *case, marks=[pytest.mark.long] if number else [])
        for state, cases in CASES.items()
        for number, case in enumerate(cases)
    ],
)
async def test_everything_agrees_on_the_state_of_a_job(state, options, action):
    outcome_type, releases, is_removed, word, badge = TABLE[state]
    async with job_swarm(workers=int("mode" in options or "drain" in action)) as jobs:
        expiry = {} if "schedule" in options else {"remove_after": "3m"}
        job = await jobs.submit(**options, **expiry)
        await jobs.advance(5)
        if "cancel" in action:
            await job.cancel()
        if "drain" in action:
            await (await jobs.node("node-2")).drain()
        if action == "suspend":
            await job.update(max_concurrent=0)
        if action == "scale to 0":
            await job.scale(0)
        await jobs.advance(130)  # longer than a task may take to start

        outcome, store = await job.outcome(), jobs.cluster._backend.store
        assert read_run_status(store, job.value).state is state
        assert (outcome and type(outcome)) is outcome_type
        if outcome is None:
            with pytest.raises(DeadlineExceeded):
                await job.wait_converged(timeout=0)
        else:
            assert await job.wait_converged(timeout=0, check=False) == outcome
            assert getattr(outcome, "is_cancelled", False) == (state is JobState.CANCELLED)
        dependent = Service("dependent", job.spec, after=((job.id, COMPLETED),))
        assert (awaited_services(store, dependent) == []) == releases
        assert bool(await jobs.problems()) == (word == "failing")
        tasks, nodes = store.tasks_of_service(job.id), {node.id: node for node in store.nodes()}
        summary = summarize(job.value, tasks, jobs.cluster.now(), nodes)
        assert service_state(job.value, summary) == word
        assert service_row(job.value, tasks, {}, summary, None)["state"] == badge
        await jobs.advance(100)
        assert (await jobs.cluster.services.list() == []) == is_removed
