"""The leader's rules for an application's objects, one request at a time."""

from functools import partial
from types import SimpleNamespace

import pytest

from pyswarm._core.node.coordination import objects
from pyswarm._core.node.coordination.objects import hold_queue
from pyswarm._core.node.handlers import batch
from pyswarm.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    UndecodableObject,
)
from pyswarm.model import (
    Config,
    ConfigSpec,
    ContainerSpec,
    Lock,
    Node,
    Predecessors,
    Secret,
    SecretReference,
    SecretSpec,
    Service,
    ServiceSpec,
    TaskSpec,
    replace,
)
from pyswarm.model.requests import (
    PERMANENT,
    CreateObject,
    CreateSecret,
    CreateService,
    Fence,
    RecordOutcomes,
    RemoveObject,
    RemoveSecret,
    RemoveService,
    RenewObject,
    SetFinalizer,
    UpdateObject,
    UpdateSecret,
    UpdateService,
)
from support.control_harness import WHY
from support.stored_state import CODE, LEASE, State, stored


def create(name="a", kind="Key", payload=b"{}", **fields):
    return CreateObject(kind, name, payload, **fields)


def test_an_invalid_object_is_refused():
    state = State(stored("reserved", "pyswarm.stack"))
    for body in [
        create(""),
        create("\n"),
        create("x" * 9999),
        create(kind="pyswarm.a"),
        create(payload=bytes(2**23)),
        create(labels=dict.fromkeys(map(str, range(20_001)), "")),
        create(ttl=1e12),
        create(ttl=9, deadline=5000),
        create(deadline=-1),
        create(deadline=1e11),
        RenewObject("pyswarm.stack", "reserved", 9),
        RemoveObject("reserved"),
        RecordOutcomes((("a", 1, bytes(2**23), ""),)),
    ]:
        with pytest.raises(InvalidArgument):
            pytest.fail(f"accepted: {state.ask(body)}")
    state.now = 2e9
    with pytest.raises(InvalidArgument, match="too far"):
        state.ask(create(deadline=3600))


@pytest.mark.parametrize(("exact", "text"), [(True, "is case-sensitive"), (False, "cannot become")])
def test_the_first_object_fixes_how_names_are_compared(exact, text):
    state = State()
    state.ask(SetFinalizer("Key"))
    assert not objects.check_case_rule(state.store, "Key", exact)
    state.ask(create(case_sensitive=exact))
    assert objects.check_case_rule(state.store, "Key", exact)
    assert (
        objects.case_rule(state.store, "KEY")
        is objects.find_object(state.store, "KEY", "a", exact)
        is None
    )
    for body in create(case_sensitive=not exact), RenewObject("Key", "a", 9, 0, not exact):
        with pytest.raises(FailedPrecondition, match=text):
            state.ask(body)
    for kind, detail in ("KEY", "other_kind"), ("Key", "name"):
        with pytest.raises(AlreadyExists) as raised:
            state.ask(create(kind=kind, case_sensitive=exact))
        assert detail in raised.value.details and "being removed" not in raised.value.hint


def test_each_name_has_a_valid_queue_of_its_own():
    most = objects.LOCK_NAME_CHARACTERS.maximum
    assert hold_queue("Key", "A" * (most - 9)) == "hold/Key/" + "a" * (most - 9)
    assert hold_queue("Key", "a" * most).startswith("hold/Key/aaa")
    queues = {hold_queue("Key", one) for one in ("a", "\n", "a" * most, "a" * 999)} | {
        hold_queue("Key", one, True) for one in "aA"
    }
    assert len(queues) == 6 and all(one.isprintable() and len(one) <= most for one in queues)


def test_a_write_needs_each_condition_that_it_states():
    state = State()
    one = state.ask(create(labels={"a": "b"}))
    right = {
        "generation": 1,
        "if_version": one.version,
        "if_stamp": one.edit_stamp,
        "if_labels": objects.labels_digest(one),
    }
    for condition, value in right.items():
        with pytest.raises(OutOfSequence):
            state.ask(RemoveObject(one.id, **right | {condition: value * 2}))
    assert state.ask(UpdateObject(one.id, 1, is_check=True)) is one
    assert state.ask(UpdateObject(one.id, 1, b"{}", {"a": "b"})) is one
    state.ask(RemoveObject(one.id, **right))
    with pytest.raises(NotFound):
        state.ask(RemoveObject(one.id))


def test_an_older_class_cannot_replace_the_spec_of_a_newer_one():
    state = State()
    id = state.ask(create(class_version=2)).id
    with pytest.raises(UndecodableObject):
        state.ask(UpdateObject(id, 0, b"[]", class_version=0))
    with pytest.raises(AlreadyExists):
        state.ask(create(known_fields="null"))
    assert state.ask(UpdateObject(id, 0, b"{}", {"a": "b"}, 0)).spec.class_version == 2
    for keeps, labels in (True, {"a": "b"}), (False, {}):
        assert (
            state.ask(create(class_version=2, known_fields="null", keeps_labels=keeps)).spec.labels
            == labels
        )
    changed = state.ask(UpdateObject(id, 0, b"[]", class_version=3))
    assert (changed.spec.class_version, changed.generation) == (3, 4)
    assert [
        *map(objects.applied_name, (create(), RemoveObject(), create(known_fields="null")))
    ] == ["", "", "Key/a"]


@pytest.mark.parametrize(
    ("changes", "error"),
    [({"payload": bytes(2**23)}, InvalidArgument), ({"class_version": 2}, FailedPrecondition)],
)
def test_what_admission_returns_is_checked_too(changes, error):
    state = State(format=4)
    state.admission = SimpleNamespace(admit_object=lambda tx, spec, old: replace(spec, **changes))
    with pytest.raises(error):
        state.ask(create())


def test_a_write_keeps_or_replaces_the_expiry_and_only_a_deadline_is_a_change():
    state = State(Lock(LEASE, "held", 9.0), stored("held", owner=LEASE))
    one = state.ask(create())
    for body in (
        RenewObject("Key", "a"),
        RenewObject("Key", "held", 9),
        RenewObject("Key", "held", 0, 5000),
    ):
        with pytest.raises(FailedPrecondition):
            state.ask(body)
    for given, ttl, deadline in [
        ((9, 0), 9, 0),
        ((0, 0), 9, 0),
        ((PERMANENT, 0), 0, 0),
        ((0, 5000), 0, 5000),
        ((PERMANENT, 0), 0, 0),
    ]:
        before, one = one, state.ask(RenewObject("Key", "a", *given))
        assert (one.ttl, one.deadline, one.expires_at) == (
            ttl,
            deadline,
            state.now + ttl if ttl else deadline,
        )
        assert (one.changed_version == before.changed_version) == (deadline == before.deadline)


def test_an_object_is_gone_from_its_deadline_on_unless_it_awaits_its_finalizer():
    state = State(stored("a", deadline=5000.0), stored("b", deadline=5000.0, pending_delete=True))
    assert [
        bool(objects.find_live(state.store, "Key", name, False, now))
        for name, now in (("a", 4999), ("a", 5000), ("b", 5000))
    ] == [True, False, True]
    state.now = 5000
    for body, error in [
        (RemoveObject("a"), NotFound),
        (RenewObject("Key", "a", 9), NotFound),
        (RenewObject("Key", "b", 9), NotFound),
        (UpdateObject("b"), FailedPrecondition),
    ]:
        with pytest.raises(error):
            state.ask_within(body)
    assert state.ask_within(create()).id != "a"


def test_a_timer_removes_only_an_object_that_is_still_due():
    tx = State(stored("a", renewed_version=7), stored("b", deadline=5000.0)).begin()
    for id in "a", "b", "gone":
        objects.expire_object(tx, id, 6)
        objects.expire_at_deadline(tx, id, 4999)
    assert tx.is_empty
    objects.expire_object(tx, "a", 7)
    objects.expire_at_deadline(tx, "b", 5000)
    assert not tx.count("resource")


def controllers(*ranks):
    return [Lock(str(rank), "controller/Key", 9.0, token=rank + 1, rank=rank) for rank in ranks]


def test_only_the_newest_controller_completes_a_removal():
    assert [
        objects.controller_rank(version, has) for version in (1, 2) for has in (False, True)
    ] == [0, 1, 2, 3]
    state = State(*controllers(1, 3), stored("a"), stored("b"))
    older, newer = (partial(state.ask_within, fences=(Fence("controller/Key", n),)) for n in (2, 4))
    state.ask(SetFinalizer("Key", True))
    for body in RemoveObject("a"), RemoveObject("a"), RemoveObject("b", force=True):
        older(body)
    with pytest.raises(FailedPrecondition, match="newer controller"):
        older(RemoveObject("a", force=True))
    newer(RemoveObject("a", force=True))
    state.ask(RemoveObject(state.put(stored("c", pending_delete=True)).id, force=True))
    assert not state.store.count("resource")


@pytest.mark.parametrize(
    ("present", "registered", "later", "waits"),
    [
        ([], 1, 1, "none"),
        ([stored("a")], 1, 1, "none"),
        ([stored("a", error="x")], 1, 1, "existing"),
        ([stored("a", observed_generation=1)], 1, 1, "existing"),
        ([stored("a", error="x")], 2, 2, "none"),
        (controllers(0), 1, 1, "existing"),
        (controllers(0), 1, 2, "none"),
        ([], 2, 1, "existing"),
        (controllers(0, 1), 1, 1, "all"),
    ],
)
def test_only_a_later_release_ends_the_need_for_a_finalizer(present, registered, later, waits):
    def kind():
        return state.store.by_name("extension", "Key")

    state = State(*present)
    state.ask(SetFinalizer("Key", True, registered))
    state.put(stored("reconciled", observed_generation=1))
    for body in SetFinalizer("Key", True, 1), *[SetFinalizer("Key", False, later)] * 2:
        state.ask(body)
    assert (kind().has_finalizer, kind().finalizer_until) == (
        waits != "none",
        (state.now - 1) * (waits == "existing"),
    )
    for rank in 4, 5:
        state.put(*controllers(rank))
        objects.resume_finalizer(tx := state.begin(), "Key")
        assert tx.is_empty != (waits == "existing" and rank == 5)


def test_outcomes_record_since_when_an_object_is_unsettled():
    state = State(stored("a"), stored("b", pending_delete=True, unsettled_since=7.0))
    state.ask(RecordOutcomes(running=(("a", 30.0), ("gone", 30.0))))
    assert state.store.get("resource", "a").running_since == state.now - 30
    for error, since in ("x", state.now + 1), ("y", state.now + 1), ("", 0):
        state.ask(RecordOutcomes(tuple((id, 1, b"{}", error) for id in ("a", "b", "gone"))))
        assert [(one.error, one.unsettled_since) for one in state.store.all("resource")] == [
            (error, since),
            (error, 7),
        ]


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"pending_delete": True, "updated_at": 9.0}, "its finalizer for 10 minutes"),
        ({"error": "x", "unsettled_since": 9.0}, "failing for 10 minutes: x"),
        ({"running_since": 9.0}, "running for 10 minutes"),
    ],
)
def test_an_object_is_stuck_after_ten_minutes(fields, text):
    assert objects.object_problem(stored("a", **fields), 608) == ""
    assert objects.object_problem(stored("a", **fields), 609).endswith(text)


def test_an_owner_gets_what_is_new_and_its_own_and_must_exist():
    tx = State(stored("owner"), stored("old")).begin()
    tx.change(tx.get("resource", "old"), WHY, generation=2)
    for new in (
        Node("n"),
        CODE,
        Secret("s", SecretSpec("s"), predecessors=Predecessors("s")),
        stored("brief"),
    ):
        tx.create(new, WHY)
    tx.delete("resource", "brief", WHY)
    objects.adopt(tx, 0, "gone")
    tx.create(Config("c", ConfigSpec("c")), WHY)
    with pytest.raises(NotFound):
        objects.adopt(tx, 0, "gone")
    objects.adopt(tx, 0, "owner")
    assert [one.id for one in tx.changes() if getattr(one.new, "owner", "")] == ["c"]


def test_a_batch_names_the_object_of_a_failed_or_repeated_step():
    store = State(
        stored("a"),
        Secret("s", SecretSpec("db")),
        Service("w", ServiceSpec(name="web", task=TaskSpec())),
    ).store
    for step, name in [
        (create(), "Key/a"),
        (RemoveObject("a"), "Key/a"),
        (RemoveObject("gone"), ""),
        (RemoveSecret("s"), "db"),
        (RemoveService("w"), "web"),
        (RemoveService("gone"), ""),
        (CreateSecret(SecretSpec("new")), "new"),
    ]:
        assert batch.error_details(store, step)["name"] == name
    for step in RemoveObject("a", 1), UpdateSecret("s", 1), UpdateService("w", 1):
        batch.check_not_repeated(store, step, (create(), RemoveObject("a", 2)))
        with pytest.raises(OutOfSequence, match="earlier in this transaction"):
            batch.check_not_repeated(store, step, (step,))
    batch.check_not_repeated(store, create(), (create(),))
    batch.check_size(batch.PAYLOADS_BYTES_MAX)
    batch.check_expected(store, (("service", "w", store.version),))
    with pytest.raises(OutOfSequence):
        batch.check_expected(store, (("service", "w", 1),))


@pytest.mark.parametrize(
    ("given", "found"),
    [
        (("", "DB"), ("s", "DB")),
        (("", "key"), ("k", "key_v2")),
        (("x", "db"), ("x", "db")),
        (("", "no"), ("", "no")),
    ],
)
def test_a_batch_resolves_a_name_to_the_current_version(given, found):
    rotated = Secret(
        "k", SecretSpec("key_v2"), predecessors=Predecessors("key"), has_recorded_origin=True
    )
    store = State(Secret("s", SecretSpec("db")), rotated).store
    task = TaskSpec(container=ContainerSpec(image="web", secrets=[SecretReference(*given)]))
    (one,) = batch.resolve_references(
        store, CreateService(ServiceSpec(name="web", task=task))
    ).spec.task.container.secrets
    assert (one.secret_id, one.secret_name) == found
