"""Which specs count as having worked, which are kept, and where a rollback leads.

A history is written newest first, as in "c b:failed a:proven", with an image and its verdict.
"""

import pytest
from attrs import evolve

from pyswarm import service_spec
from pyswarm._core.orchestrator.spec_history import (
    inherit_history,
    is_good_now,
    reviewed,
    with_failure,
)
from pyswarm._core.store import Store
from pyswarm.model import Replicated, Service, Task, TaskState, UpdateState
from pyswarm.model.objects import JudgedSpec, SpecHistory, UpdateStatus
from pyswarm.model.rules import spec_history as rules, stored_texts
from pyswarm.model.states import SpecVerdict

NOW = 100.0
ENDED = {"desired_state": TaskState.SHUTDOWN, "status_at": 50.0}
TASKS = {
    "steady": {"state": TaskState.RUNNING, "running_at": NOW - 30},
    "young": {"state": TaskState.RUNNING, "running_at": NOW - 29},
    "recovered": {"state": TaskState.RUNNING, "running_at": NOW - 1, "failed_before": 1},
    "starting": {"state": TaskState.STARTING, "status_at": NOW},
    "delayed": {"state": TaskState.PREPARING, "err": "the registry is slow"},
    "retrying": {"state": TaskState.READY, "failed_before": 1},
    "queued": {"state": TaskState.PENDING, "node_id": ""},
    "unfit": {"state": TaskState.PENDING, "node_id": "", "err": "no suitable node"},
    "crashed": {"state": TaskState.FAILED, "running_at": 49.0, **ENDED},
    "crashed-late": {"state": TaskState.FAILED, "running_at": 1.0, **ENDED},
    "complete": {"state": TaskState.COMPLETE, "running_at": 49.0, **ENDED},
}


def service(history, state=None, message="", **options):
    known = []
    for image, _, verdict in (word.partition(":") for word in history.split()):
        spec = service_spec("web", image=image, **options)
        known.append(JudgedSpec(spec, ord(image), SpecVerdict[verdict.upper() or "UNKNOWN"]))
    current, *earlier = known
    return Service(
        "web",
        current.spec,
        spec_version=current.spec_version,
        previous_spec=earlier[0].spec if earlier else None,
        previous_spec_version=earlier[0].spec_version if earlier else 0,
        spec_history=SpecHistory(*(one.verdict for one in known[:2]), older=tuple(known[2:])),
        update_status=state and UpdateStatus(UpdateState[state.upper()], message),
    )


def view(tasks):
    """Return a store with tasks such as "a:steady b:crashed"."""
    store = Store()
    for slot, (image, kind) in enumerate((word.split(":") for word in tasks.split()), 1):
        fields = {"node_id": "node", "slot": slot, "spec_version": ord(image), **TASKS[kind]}
        store.add_restored("task", [Task(str(slot), "web", service(image).spec.task, **fields)])
    return store.fork(NOW)


def history_of(web):
    known = rules.known_specs(web)
    words = (f"{one.spec.task.container.image}:{one.verdict.name.lower()}" for one in known)
    return " ".join(words).replace(":unknown", "")


@pytest.mark.parametrize(
    ("before", "tasks", "after"),
    [
        ("b a:proven", "", "b a:proven"),
        ("b a:proven", "b:starting", "b a:proven"),
        ("b a:proven", "b:delayed", "b a:proven"),
        ("b a:proven", "b:queued b:unfit", "b a:proven"),
        ("b a:proven", "b:unfit", "b:failed a:proven"),
        ("b a:proven", "b:young b:starting", "b:started a:proven"),
        ("b a:proven", "b:steady b:young", "b:proven a:proven"),
        ("b a:proven", "b:steady a:steady", "b a:proven"),
        ("b a:proven", "b:crashed-late", "b a:proven"),
        ("b a:proven", "b:crashed-late b:retrying", "b:proven a:proven"),
        ("b a:proven", "b:crashed b:young a:crashed", "b:failed a:proven"),
        ("b:failed a:proven", "b:young", "b:failed a:proven"),
        ("b:started a:proven", "b:steady a:steady", "b:proven a:proven"),
        ("b:started a:proven", "b:unfit", "b:started a:proven"),
        ("b:proven a", "a:crashed", "b:proven a"),
        ("b a", "b:steady a:steady", "b a:proven"),
        ("a", "a:starting", "a"),
        ("a:started", "a:crashed a:young", "a:started"),
        ("a:failed", "a:young", "a:failed"),
    ],
)
def test_a_spec_is_judged_by_its_tasks(before, tasks, after):
    assert history_of(reviewed(view(tasks), service(before), NOW)) == after


@pytest.mark.parametrize(
    ("state", "tasks", "after"),
    [
        ("updating", "b:steady b:young", "b:started a"),
        ("updating", "b:steady b:steady", "b:proven a"),
        ("updating", "b:steady a:steady", "b a:proven"),
        ("completed", "b:steady b:young", "b:proven a"),
    ],
)
def test_an_unfinished_update_proves_its_spec_only_with_every_slot(state, tasks, after):
    assert history_of(reviewed(view(tasks), service("b a", state), NOW)) == after


@pytest.mark.parametrize(
    ("tasks", "after"),
    [("a:steady", "a"), ("a:crashed-late", "a:failed"), ("a:crashed a:complete", "a:proven")],
)
def test_a_job_has_worked_once_a_task_has_completed(tasks, after):
    assert history_of(reviewed(view(tasks), service("a", mode="replicated-job"), NOW)) == after


def test_a_service_without_verdicts_stores_no_history():
    assert reviewed(view(""), service("b a"), NOW).spec_history is None


@pytest.mark.parametrize(
    ("before", "after"), [("b a", "b:failed a:proven"), ("b:proven a", "b:proven a")]
)
def test_a_failed_update_condemns_its_spec_unless_that_is_proven(before, after):
    assert history_of(with_failure(view("a:steady"), service(before))) == after


@pytest.mark.parametrize(
    ("old", "new", "after"),
    [
        ("b:proven a:proven", "c b", "c b:proven"),
        ("b:started a:proven", "c b", "c b:started a:proven"),
        ("c b:failed a:proven", "d c", "d c a:proven"),
        ("c b:proven a:proven", "d c", "d c b:proven"),
        ("d c:started b:started a:proven", "e d", "e d c:started a:proven"),
        ("b a:started a:started", "c b", "c b a:started"),
        ("b:started a:proven", "c", "c b:started a:proven"),
    ],
)
def test_the_latest_and_the_safest_good_spec_are_kept(old, new, after):
    assert history_of(inherit_history(service(old), service(new))) == after


@pytest.mark.parametrize(
    ("old", "new", "is_rollback", "after"),
    [
        ("b:proven a:proven", "a b", False, "a:started b:proven"),
        ("b:proven a:proven", "a b", True, "a:proven b:proven"),
        ("b:proven a:proven", "b b", False, "b:proven b:proven"),
        ("b:proven a:failed", "a b", False, "a:failed b:proven"),
        ("b:failed a:proven", "a b", False, "a:proven b:failed"),
    ],
)
def test_a_release_that_is_deployed_again_must_prove_itself_again(old, new, is_rollback, after):
    assert history_of(inherit_history(service(old), service(new), is_rollback=is_rollback)) == after


@pytest.mark.parametrize(
    ("history", "state", "tasks", "is_good"),
    [
        ("a:started", None, "", True),
        ("b:failed a:proven", "rollback_paused", "", False),
        ("b:started a:proven", "updating", "", False),
        ("b:started a:proven", "rollback_started", "", True),
        ("b:proven a:proven", None, "b:starting b:recovered", True),
        ("b:proven a:proven", None, "b:steady b:retrying", False),
    ],
)
def test_last_good_keeps_the_current_spec_unless_another_is_safer(history, state, tasks, is_good):
    assert is_good_now(view(tasks), service(history, state)) is is_good


@pytest.mark.parametrize(
    ("history", "automatic", "last_good", "is_recommended"),
    [
        ("a:proven", None, None, False),
        ("b a:proven", "a", "a", False),
        ("b a:failed", "a", None, False),
        ("c b a:proven", "b", "a", True),
        ("c b:failed a:proven", "a", "a", True),
        ("b:started b:started a:proven", "a", "a", True),
    ],
)
def test_each_kind_of_rollback_has_its_target(history, automatic, last_good, is_recommended):
    web = service(history)
    targets = (rules.towards_working(web), rules.towards_last_good(web))
    images = [one and one.previous_spec.task.container.image for one in targets]
    assert images == [automatic, last_good]
    assert rules.needs_last_good(web) is is_recommended


def test_the_last_good_spec_has_the_current_replicas_and_needs_no_previous_spec():
    web = service("c b a:proven")
    web = evolve(web, spec=evolve(web.spec, mode=Replicated(7)), previous_spec=None)
    assert rules.needs_last_good(web)
    assert rules.towards_working(web).previous_spec == service("a", replicas=7).spec


def test_other_ports_make_another_template():
    assert not rules.has_same_template(service("a").spec, service("a", ports=["80"]).spec)


@pytest.mark.parametrize(
    ("history", "message", "goes_further"),
    [
        ("b:failed a:proven", stored_texts.AUTOMATIC_ROLLBACK, True),
        ("b:started c a:proven", stored_texts.LAST_GOOD_ROLLBACK, True),
        ("b:proven a:proven", stored_texts.AUTOMATIC_ROLLBACK, False),
        ("b:failed a:proven", "manually requested rollback", False),
        ("b:failed a:proven", None, False),
    ],
)
def test_only_a_search_for_a_good_spec_goes_beyond_its_target(history, message, goes_further):
    web = service(history, message and "rollback_started", message)
    assert rules.may_roll_back_further(web) is goes_further


@pytest.mark.parametrize(
    ("history", "hints"), [("b a", []), ("b:failed a", [False]), ("b:failed a:proven", [True])]
)
def test_a_warning_about_a_failed_target_recommends_last_good_if_there_is_one(history, hints):
    assert ["last_good" in text for text in rules.rollback_warnings(service(history))] == hints


def test_a_service_of_an_earlier_format_has_no_doubtful_spec():
    web = evolve(service("b a"), spec_history=None)
    assert rules.towards_working(web) == web
    assert not rules.is_doubtful(web) and not rules.rollback_warnings(web)
