"""Which changes resume an update or a rollback that failures have paused."""

import pytest

from pyswarm._base.machine import Caller
from pyswarm.model import UpdateState, UpdateStatus, replace, service_spec
from pyswarm.model.change import changed
from pyswarm.model.requests import CreateService, UpdateService
from support.control_harness import ControlHarness

DOCKER = Caller(via="engine-api")


def update(harness, service, caller=None, **changes):
    request = UpdateService(service.id, service.version, changed(service.spec, changes))
    return harness.ask(request, caller)


def paused(harness, state=UpdateState.PAUSED, **changes):
    service = harness.ask(CreateService(service_spec("web", image="good")))
    service = update(harness, service, image="broken", **changes)
    return harness.put(replace(service, update_status=UpdateStatus(state, "a task failed")))


@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED])
def test_a_docker_client_resumes_only_by_sending_the_same_spec(state):
    harness = ControlHarness()
    service = update(harness, paused(harness, state), DOCKER, replicas=5)
    service = update(harness, service)
    assert service.update_status.state is state
    service = update(harness, service, DOCKER)
    assert service.update_status.state.is_under_way
    assert service.previous_spec.task.container.image == "good"


def test_removing_pause_after_does_not_resume_a_failed_canary():
    harness = ControlHarness()
    service = update(harness, paused(harness, pause_after=1), pause_after=None)
    assert service.update_status.state is UpdateState.PAUSED


def test_any_change_resumes_it_while_the_previous_release_may_lead():
    harness = ControlHarness(format=12)
    assert update(harness, paused(harness), replicas=5).update_status is None
