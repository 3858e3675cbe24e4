"""A leader in format 12, or a server of 1.5, is never asked to repeat a job by accident."""

from inspect import signature
from types import SimpleNamespace

import attrs
import pytest

from pyswarm._api.control.format_12 import keywords_to_server
from pyswarm._core.node.handlers.job_runs import for_format_12
from pyswarm.errors import FailedPrecondition
from pyswarm.model import ReplicatedJob, service_spec
from pyswarm.model.encoding.formats import within
from pyswarm.model.keywords.change import changed
from pyswarm.model.requests import (
    CreateService,
    RollBackService,
    SetReplicas,
    Together,
    UpdateService,
)
from support.control_harness import ControlHarness

SPEC = service_spec("job", image="work", mode="replicated-job", replicas=3)


def test_format_12_gets_the_number_of_replicas_as_a_limit() -> None:
    harness, limited = ControlHarness(), attrs.evolve(SPEC, mode=ReplicatedJob(3, 3))
    assert for_format_12(harness.store, CreateService(SPEC)).spec == limited
    assert within(harness.ask(CreateService(SPEC)), 12).spec.mode == limited.mode


@pytest.mark.parametrize(
    ("changes", "keeps_run"),
    [({"labels": {"a": "b"}}, True), ({"image": "other"}, False), ({"force": True}, False)],
)
def test_a_request_says_whether_the_run_continues(changes, keeps_run) -> None:
    harness = ControlHarness()
    job = harness.ask(CreateService(SPEC))
    request = Together((UpdateService(job.id, job.version, changed(job.spec, changes)),))
    assert for_format_12(harness.store, request).steps[0].keeps_run is keeps_run


def test_a_run_continues_if_the_leader_sets_the_replicas() -> None:
    harness = ControlHarness()
    job = harness.ask(CreateService(SPEC))
    assert for_format_12(harness.store, SetReplicas(job.id, 4)).keeps_run


def test_a_rollback_that_would_repeat_a_forced_run_is_refused() -> None:
    harness = ControlHarness()
    job = harness.ask(CreateService(SPEC))
    job = harness.ask(UpdateService(job.id, job.version, changed(job.spec, {"force": True})))
    with pytest.raises(FailedPrecondition, match="would run job job again"):
        for_format_12(harness.store, RollBackService(job.id, job.version))


def test_a_server_of_1_5_gets_only_forced_updates_and_rotations_that_spare_jobs() -> None:
    job = ControlHarness().ask(CreateService(SPEC))

    def sent(target: str, method: str, **keywords):
        bound = signature(lambda **changes: None).bind(**keywords)
        return keywords_to_server(SimpleNamespace(_target=target, value=job), method, bound)

    assert sent("secrets", "rotate") == {"rerun_jobs": False}
    assert sent("service", "update", force=True) == {"force": True}
    with pytest.raises(FailedPrecondition, match="without force=True"):
        sent("service", "update", replicas=4)
