"""Mirroring a Docker swarm from recorded Engine responses, and writing changes back."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm import service_spec
from pyswarm._base.env import Rng
from pyswarm._base.steps import finish
from pyswarm._core.docker_api.client import (
    DIGEST_LABEL,
    Mirror,
    NeedsWholeSwarm,
    RecordingReader,
    SwarmPart,
    call_for,
    comparison_call,
    error_from_response,
    has_matching_digest,
    parts_to_fetch,
)
from pyswarm._core.docker_api.client.patch import merge_change
from pyswarm._core.docker_api.client.task_variables import with_variables
from pyswarm._core.invariants.state import check_view
from pyswarm._core.node.queries.whatif import AddService, ChangeService, Drain, Scale, predict
from pyswarm.errors import (
    FailedPrecondition,
    Locked,
    NotFound,
    OutOfSequence,
    Unavailable,
    Unimplemented,
)
from pyswarm.model import Replicated, TaskState, UpdateConfig, UpdateOrder
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.requests import CancelRun, RemoveTask, UpdateNode, UpdateSecret, UpdateService
from unit._core.docker_api.golden_objects import answers, recorded


@pytest.fixture
def mirror() -> Mirror:
    made = Mirror()
    made.take(answers(), 1.0)
    return made


def test_a_recorded_swarm_is_read_whole(mirror: Mirror) -> None:
    counts = {kind: mirror.store.count(kind) for kind in ("node", "service", "task", "secret")}
    assert counts == {"node": 5, "service": 29, "task": 90, "secret": 5}
    assert mirror.unread == {}
    assert check_view(mirror.store) == []
    assert mirror.take(answers(), 2.0) is None  # the same again is no change


def test_secret_digest_label_is_keyed_by_the_manager_token(mirror: Mirror) -> None:
    secret = next(iter(mirror.store.all("secret")))
    token = mirror.store.swarm.root_ca.manager_token
    call = comparison_call(secret, b"1234", mirror)
    assert DIGEST_LABEL not in call.body["Labels"], "only a stack's secrets are marked"
    said = {**mirror.said("secret", secret.id)}
    said["Spec"] = {**said["Spec"], "Labels": {"a": "b", NAMESPACE: "shop"}}
    mirror.take({SwarmPart("secret", "id", secret.id): [said]}, 2.0)
    call = comparison_call(secret, b"1234", mirror)
    said["Spec"] = {**call.body, "Data": None}
    mirror.take({SwarmPart("secret", "id", secret.id): [said]}, 3.0)
    assert mirror.store.secret(secret.id).spec.labels == {"a": "b", NAMESPACE: "shop"}
    assert has_matching_digest(said, token, b"1234")
    assert not has_matching_digest(said, token, b"1235")
    assert not has_matching_digest(said, "SWMTKN-1-another", b"1234")
    assert not has_matching_digest(said, "", b"1234")
    update = call_for(UpdateSecret(secret.id, secret.version, {"c": "d"}), mirror)
    assert update.body["Labels"] == {"c": "d", DIGEST_LABEL: call.body["Labels"][DIGEST_LABEL]}


def test_planning_tells_the_consequences_of_the_change_alone(mirror: Mirror) -> None:
    now = max(task.updated_at for task in mirror.store.tasks())
    assert (
        finish(
            finish(predict(mirror.store, [], now, Rng(1), is_own=False)).immediate_result()
        ).changes
        == ()
    )
    service = mirror.store.by_name("service", "maxrep")
    wanted = service.spec.mode.replicas + 1
    plan = finish(
        finish(
            predict(mirror.store, Scale("maxrep", wanted), now, Rng(1), is_own=False)
        ).immediate_result()
    )
    assert [change.kind for change in plan.changes] == ["service", "task"]


def preview(mirror, change):
    now = max(task.updated_at for task in mirror.store.tasks())
    prediction = finish(predict(mirror.store, change, now, Rng(1), is_own=False))
    return finish(prediction.immediate_result())


def test_a_previewed_drain_stops_start_first_tasks_at_once_as_docker_does(mirror):
    service = mirror.store.by_name("service", "maxrep")
    task = next(task for task in mirror.store.tasks_of_service(service.id) if task.takes_traffic)
    spec = attrs.evolve(service.spec, update=UpdateConfig(order=UpdateOrder.START_FIRST))
    plan = preview(mirror, [ChangeService(spec), Drain(task.node_id)])
    changed = {change.id: change.new for change in plan.changes}
    assert changed[task.id].desired_state is TaskState.SHUTDOWN


def test_a_preview_refuses_what_docker_lacks(mirror):
    spec = service_spec("new", image="app", constraints=["node.role in (manager)"])
    for change in (AddService(spec), Drain(next(mirror.store.nodes()).id, graceful=True)):
        with pytest.raises(Unimplemented, match="a Docker swarm"):
            preview(mirror, change)


def test_tasks_share_the_spec_of_their_service(mirror: Mirror) -> None:
    store = mirror.store
    current = [
        (task, service)
        for task in store.tasks()
        if (service := store.service(task.service_id)) and task.spec == service.spec.task
    ]
    assert len(current) > 30
    assert all(task.spec is service.spec.task for task, service in current)
    assert all(task.spec_version == service.spec_version for task, service in current)


def test_object_missing_from_a_listing_is_deleted(mirror: Mirror) -> None:
    service = mirror.store.by_name("service", "full")
    tasks = mirror.store.tasks_of_service(service.id)
    some = [mirror.said("task", task.id) for task in tasks[1:]]
    commit = mirror.take({SwarmPart("task", "service", service.id): some}, 2.0)  # type: ignore[dict-item]
    assert commit is not None and [change.id for change in commit.changes] == [tasks[0].id]
    mirror.take({SwarmPart("service", "id", service.id): []}, 3.0)
    assert mirror.store.service(service.id) is None


def test_an_older_answer_that_comes_later_changes_nothing(mirror: Mirror) -> None:
    [old] = [one for one in recorded("services") if one["Spec"]["Name"] == "full"]
    look = SwarmPart("service", "id", old["ID"])
    new = {**old, "Version": {"Index": old["Version"]["Index"] + 1}}
    first, second = mirror.ask(), mirror.ask()
    mirror.take({look: [new]}, 2.0, second)
    assert mirror.take({look: [old]}, 3.0, first) is None
    assert mirror.take({SwarmPart("service"): []}, 4.0, mirror.ask()) is not None


def test_unparseable_object_does_not_hide_the_others() -> None:
    mirror, told = Mirror(), answers()
    told[SwarmPart("service")][0]["Spec"]["UpdateConfig"] = {"Order": "sideways"}
    mirror.take(told, 1.0)
    assert mirror.store.count("service") == 28
    assert "sideways" in "".join(mirror.unread.values())


def test_a_rollback_has_the_version_of_the_spec_it_returned_to() -> None:
    mirror = Mirror()
    before = recorded("service_full3_running")
    look = SwarmPart("service", "id", before["ID"])
    mirror.take({look: [before]}, 1.0)
    first = mirror.store.service(before["ID"])
    updated = recorded("service_full3_updating")
    updated["PreviousSpec"] = before["Spec"]
    mirror.take({look: [updated]}, 2.0)
    second = mirror.store.service(before["ID"])
    back = {**updated, "Spec": before["Spec"], "PreviousSpec": updated["Spec"]}
    back["Version"] = {"Index": updated["Version"]["Index"] + 5}
    back["UpdateStatus"] = {"State": "rollback_completed"}
    mirror.take({look: [back]}, 3.0)
    third = mirror.store.service(before["ID"])
    assert first is not None and second is not None and third is not None
    assert second.spec_version > first.spec_version == third.spec_version


# -- looks


def test_a_question_for_one_service_reads_one_service(mirror: Mirror) -> None:
    service = mirror.store.by_name("service", "full")
    watched = RecordingReader(mirror.store)
    watched.service(service.id)
    watched.tasks_of_service(service.id)
    parts = {
        SwarmPart("service", "id", service.id): None,
        SwarmPart("task", "service", service.id): None,
    }
    assert watched.looks == parts
    assert parts_to_fetch(watched.looks, (SwarmPart("task"),)) == (
        SwarmPart("service", "id", service.id),
    )


def test_lookup_by_name_reads_all_services(mirror: Mirror) -> None:
    watched = RecordingReader(mirror.store)
    watched.by_name("service", "nobody")
    assert watched.looks == {SwarmPart("service"): None}


def test_reading_all_tasks_requires_a_full_listing(mirror: Mirror) -> None:
    with pytest.raises(NeedsWholeSwarm):
        list(RecordingReader(mirror.store).tasks())
    with pytest.raises(NeedsWholeSwarm):
        RecordingReader(mirror.store).fork(1.0)


# -- changes


def test_fields_that_are_not_known_survive_an_update() -> None:
    mirror, told = Mirror(), answers()
    [data] = [one for one in told[SwarmPart("service")] if one["Spec"]["Name"] == "full"]
    data["Spec"]["Novelty"] = {"a": 1}
    data["Spec"]["TaskTemplate"]["ContainerSpec"]["Novelty"] = [2]
    for mount in data["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"]:
        mount["Novelty"] = mount["Target"]
    mirror.take(told, 1.0)
    service = mirror.store.by_name("service", "full")
    container = attrs.evolve(
        service.spec.task.container, image="new", mounts=service.spec.task.container.mounts[1:]
    )
    task = attrs.evolve(service.spec.task, container=container)
    spec = attrs.evolve(service.spec, task=task, mode=Replicated(7))
    call = call_for(UpdateService(service.id, service.version, spec), mirror)
    body: Any = call.body
    written = body["TaskTemplate"]["ContainerSpec"]
    assert (body["Novelty"], written["Novelty"], written["Image"]) == ({"a": 1}, [2], "new")
    assert [mount["Novelty"] for mount in written["Mounts"]] == [
        mount.target for mount in container.mounts
    ]
    assert body["Mode"] == {"Replicated": {"Replicas": 7}}
    assert call.query == {"version": service.version}


def test_an_update_without_a_change_writes_what_was_read(mirror: Mirror) -> None:
    for service in mirror.store.services():
        call = call_for(UpdateService(service.id, service.version, service.spec), mirror)
        said = mirror.said("service", service.id)
        assert said is not None and call.body == said["Spec"]


def test_a_change_that_would_make_docker_resume_a_failed_update_is_refused(mirror: Mirror) -> None:
    id = mirror.store.by_name("service", "full").id
    paused = {**mirror.said("service", id), "UpdateStatus": {"State": "paused"}}
    mirror.take({SwarmPart("service", "id", id): [paused]}, 2.0)
    service = mirror.store.service(id)
    scaled = attrs.evolve(service.spec, mode=Replicated(7))
    with pytest.raises(FailedPrecondition, match="Docker would resume it"):
        call_for(UpdateService(id, service.version, scaled), mirror)


def test_the_variables_that_the_client_adds_are_hidden(mirror: Mirror) -> None:
    service = mirror.store.by_name("service", "full")
    said = mirror.said("service", service.id)
    assert with_variables(said["Spec"], said) == said["Spec"]  # they would restart it
    written = with_variables(said["Spec"], None)
    assert "PYSWARM_TASK_SLOT=" in "".join(written["TaskTemplate"]["ContainerSpec"]["Env"])
    mirror.take({SwarmPart("service", "id", service.id): [{**said, "Spec": written}]}, 2.0)
    assert mirror.store.service(service.id) == service


def test_merge_change_preserves_unknown_fields() -> None:
    said = {"a": 1, "more": 2, "items": [{"Name": "x", "v": 1, "more": 3}, {"Name": "y", "v": 2}]}
    old = {"a": 1, "gone": 5, "items": [{"Name": "x", "v": 1}, {"Name": "y", "v": 2}]}
    new = {"b": 4, "items": [{"Name": "y", "v": 2}, {"Name": "x", "v": 9}]}
    assert merge_change(said, old, new) == {
        "b": 4,
        "more": 2,
        "items": [{"Name": "y", "v": 2}, {"Name": "x", "v": 9, "more": 3}],
    }


def test_docker_refuses_what_it_cannot_do_with_a_job(mirror: Mirror) -> None:
    service = next(mirror.store.services())
    update = UpdateService(service.id, service.version, service.spec)
    with pytest.raises(Unimplemented, match="cannot cancel a job"):
        call_for(CancelRun(service.id), mirror)
    with pytest.raises(Unimplemented, match="runs a job again whenever it is updated"):
        call_for(attrs.evolve(update, keeps_run=True), mirror)
    for label in ("pyswarm.remove-after", "pyswarm.retry-exit-codes", "pyswarm.affects-health"):
        spec = attrs.evolve(service.spec, labels={label: "1"})
        with pytest.raises(Unimplemented, match=f"does not have the setting {label}"):
            call_for(attrs.evolve(update, spec=spec), mirror)


def test_docker_lets_a_task_leave_its_volume_but_cannot_make_it_wait(mirror: Mirror) -> None:
    service = next(mirror.store.services())

    def update(sticky: str) -> UpdateService:
        spec = attrs.evolve(service.spec, labels={"pyswarm.scheduling.sticky": sticky})
        return UpdateService(service.id, service.version, spec)

    assert call_for(update("false"), mirror).method == "POST"
    with pytest.raises(Unimplemented, match="does not have the setting"):
        call_for(update("true"), mirror)


def test_a_change_names_the_version_that_was_read(mirror: Mirror) -> None:
    node = next(mirror.store.nodes())
    call = call_for(UpdateNode(node.id, node.version, node.spec), mirror)
    assert call.query == {"version": node.version}
    with pytest.raises(OutOfSequence):
        call_for(UpdateNode(node.id, node.version - 1, node.spec), mirror)
    with pytest.raises(NotFound):
        call_for(UpdateNode("gone", 1, node.spec), mirror)
    with pytest.raises(Unimplemented, match="removes tasks itself"):
        call_for(RemoveTask("x"), mirror)


@pytest.mark.parametrize(
    ("status", "text", "kind", "message"),
    [
        (404, "service web not found", NotFound, "service web not found"),
        (404, "rpc error: code = NotFound desc = node x not found", NotFound, "node x not found"),
        (500, "rpc error: code = Unknown desc = update out of sequence", OutOfSequence, "update"),
        (503, "This node is not a swarm manager.", FailedPrecondition, "not a swarm manager"),
        (503, "Swarm is encrypted and needs to be unlocked before", Locked, "unlocked"),
        (
            500,
            "rpc error: code = Unknown desc = does not have a leader",
            Unavailable,
            "",
        ),
        (500, "rpc error: code = DeadlineExceeded desc = context", Unavailable, "in time"),
    ],
)
def test_engine_errors_map_to_pyswarm_errors(
    status: int, text: str, kind: type[Exception], message: str
) -> None:
    error = error_from_response(status, text)
    assert type(error) is kind and message in error.message and "rpc" not in error.message


def test_the_words_of_a_hint_do_not_change_the_class_of_a_refusal() -> None:
    text = "the database is not ready; its vault needs to be unlocked"
    error = error_from_response(400, f"rpc error: code = FailedPrecondition desc = {text}")
    assert (type(error), error.message) == (FailedPrecondition, text)
