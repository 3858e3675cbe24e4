"""Which changes resume an update or a rollback that failures have paused."""

import pytest

from pyswarm.model import UpdateState, UpdateStatus, replace, service_spec
from pyswarm.model.keywords.change import changed
from pyswarm.model.requests import CreateService, UpdateService
from support.control_harness import ControlHarness
from unit._core.docker_api.in_memory_api import InMemoryApi


def update(harness, service, **changes):
    request = UpdateService(service.id, service.version, changed(service.spec, changes))
    return harness.ask(request)


def paused(harness, state=UpdateState.PAUSED, **changes):
    service = harness.ask(CreateService(service_spec("web", image="good")))
    service = update(harness, service, image="broken", **changes)
    return harness.put(replace(service, update_status=UpdateStatus(state, "a task failed")))


@pytest.mark.parametrize("state", [UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED])
@pytest.mark.parametrize("image", ["broken", "broken:latest"])  # the CLI adds the default tag
def test_the_docker_cli_resumes_only_by_an_update_without_options(state, image):
    api = InMemoryApi()
    service_id = paused(api.desk, state).id

    def send(replicas, query=""):
        shown = api.get("/services/web")
        spec = shown["Spec"] | {"Mode": {"Replicated": {"Replicas": replicas}}}
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = image
        api.post(f"/services/web/update?version={shown['Version']['Index']}{query}", spec)
        return api.desk.store.service(service_id)

    assert send(5, "&registryAuthFrom=spec").update_status.state is state
    assert send(5).update_status.state is state  # `docker service scale` to the current number
    service = send(5, "&registryAuthFrom=spec")
    assert service.update_status.state.is_under_way
    assert service.previous_spec.task.container.image == "good"


def test_removing_pause_after_does_not_resume_a_failed_canary():
    harness = ControlHarness()
    service = update(harness, paused(harness, pause_after=1), pause_after=None)
    assert service.update_status.state is UpdateState.PAUSED


def test_any_change_resumes_it_while_the_previous_release_may_lead():
    harness = ControlHarness(format=12)
    assert update(harness, paused(harness), replicas=5).update_status is None
