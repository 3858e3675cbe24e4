"""What the leader lets a credential, a task or a certificate do."""

from contextlib import nullcontext
from functools import partial

import pytest

from pyswarm._core.node.coordination import access, credentials
from pyswarm._core.node.coordination.objects import hold_queue
from pyswarm._core.node.members import rights
from pyswarm.errors import (
    AlreadyExists,
    InvalidArgument,
    LeaseLost,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
)
from pyswarm.model import (
    Config,
    ConfigSpec,
    Demotion,
    Extension,
    ExtensionSpec,
    Grants,
    Identity,
    Lock,
    Node,
    NodeSpec,
    NodeState,
    Predecessors,
    Role,
    RootCAState,
    Secret,
    SecretSpec,
    Task,
    TaskSpec,
    TaskState,
    replace,
)
from pyswarm.model.requests import (
    AcquireLock,
    CreateCredential,
    CreateObject,
    Fence,
    ReleaseLock,
    ReleasePartitions,
    RemoveCredential,
    RemoveObject,
    RenewLock,
    RenewObject,
    SetFinalizer,
    Together,
    UpdateObject,
)
from pyswarm.model.session import Trust
from support.control_harness import WHY
from support.stored_state import CODE, GRANTS, LEASE, OTHER_LEASE, State, access_with, stored


def test_a_grant_covers_its_names_and_prefixes_in_the_case_of_the_kind():
    own = access_with(Grants(read=["Flag"], write=["Key:My-*", "Key:one"]))
    for name, ignoring_case, exactly in (
        ("My-a", 1, 1),
        ("MY-a", 1, 0),
        ("one", 1, 1),
        ("onex", 0, 0),
        (None, 1, 1),
    ):
        for may in own.may_read, own.may_write:
            assert (may("Key", name), may("Key", name, True)) == (ignoring_case, exactly)
    assert own.may_read("Flag", "a") and not (own.may_write("Flag") or own.may_read("Other"))
    assert [{*own.readable_names(kind)} for kind in ("Key", "Other")] == [{"My-*", "one"}, set()]


@pytest.mark.parametrize(
    ("name", "grant"),
    [
        ("my-a", None),
        ("my-a/b", None),
        ("hold", None),
        ("held", "lock=held"),
        ("controller", "lock=controller"),
        ("a/Key/my-a", "lock=a/Key/my-a"),
        ("held/Key/1", None),
        ("held/Flag/1", "write=Flag"),
        ("controller/Key/my-a", ""),
        ("hold/Key/my-a", None),
        ("hold/Key/MY-a", None),
        ("hold/Key/a", "write=Key:a"),
        (hold_queue("Key", "my-A", True), None),
        (hold_queue("Key", "MY-a", True), "write=Key:MY-a"),
        (hold_queue("Key", "x" * 250), None),
    ],
)
def test_a_lock_needs_its_grant_or_that_of_its_object(name, grant):
    own = access_with(
        Grants(read=["Flag"], write=["Key:my-*", "Key:" + "x" * 250], locks=["my-*", "hold"])
    )
    assert own.may_lock(name) == (grant is None)
    with nullcontext() if grant is None else pytest.raises(PermissionDenied) as raised:
        own.check_lock(name)
    assert grant is None or raised.value.details["grant"] == grant
    with pytest.raises(InvalidArgument):
        own.check_lock("my-" * 999)


@pytest.mark.parametrize(
    ("kind", "grant", "id"),
    [
        ("Flag", "write=Flag:name", None),
        ("Key", "write=Key", "id"),
        ("pyswarm.credential", "", None),
    ],
)
def test_a_refusal_names_only_an_object_that_the_caller_may_read(kind, grant, id):
    with pytest.raises(
        PermissionDenied, match="needs the grant" if grant else "no grant"
    ) as raised:
        access_with().check_stored("write", replace(stored("name", kind), id="id"))
    assert (raised.value.details["grant"], raised.value.details.get("id")) == (grant, id)


@pytest.mark.parametrize(
    ("via", "end", "remedy"),
    [("credential", "was removed", "create a"), ("task", "no longer runs", "update the")],
)
def test_errors_tell_a_task_from_a_credential(via, end, remedy):
    own = access_with(via=via)
    assert end in own.ended().message and remedy in own.denied("write", "write=Key").hint


@pytest.mark.parametrize(
    ("phase", "desired", "node", "is_valid"),
    [
        ("PENDING", "RUNNING", "up", False),
        ("ASSIGNED", "RUNNING", "up", True),
        ("RUNNING", "RUNNING", "down", True),
        ("RUNNING", "SHUTDOWN", "up", True),
        ("RUNNING", "SHUTDOWN", "down", False),
        ("RUNNING", "SHUTDOWN", "gone", False),
        ("FAILED", "SHUTDOWN", "up", False),
    ],
)
def test_a_task_has_its_grants_while_it_is_known_to_run(phase, desired, node, is_valid):
    task = Task(
        id="t",
        service_id="s",
        spec=TaskSpec(grants=GRANTS),
        node_id=node,
        state=TaskState[phase],
        desired_state=TaskState[desired],
    )
    nodes = Node("up", state=NodeState.READY), Node("down", state=NodeState.DOWN)
    store = State(*nodes, task, replace(task, id="plain", spec=TaskSpec()), stored("a")).store
    found = access.find_access(store, "t")
    assert (found and found.grants) == (GRANTS if is_valid else None)
    assert not any(access.is_valid(store, id) for id in ("plain", "a", "missing"))


@pytest.fixture
def state():
    """The credential holds LEASE. "my-top" has a grandchild that it may not write."""
    state = State(
        stored("my-a"),
        stored("theirs"),
        stored("my-top"),
        stored("my-child", owner="my-top"),
        stored("hidden", owner="my-child"),
        stored("my-timed", ttl=60.0),
        stored("flag", "Flag", owner="my-timed"),
        stored("my-dated", deadline=5000.0),
        Secret("s", SecretSpec("s"), owner="my-dated"),
        stored("my-held", owner=LEASE),
        stored("inherited", owner="my-held"),
        stored("orphan", owner="d" * 24),
        stored("my-cycle", owner="my-loop"),
        stored("my-loop", owner="my-cycle"),
        Lock(OTHER_LEASE, "their-lock", 60.0, token=7),
    )
    state.credential = state.grant()
    state.put(Lock(LEASE, "my-lock", 60.0, token=5, credential=state.credential, partitions=2))
    state.ask_limited = partial(state.ask_within, credential=state.credential)
    return state


def update(id, **fields):
    return UpdateObject(id, 0, b"{}", **fields)


def test_the_leader_refuses_what_no_grant_covers(state):
    for body, text in [
        (CreateObject("Key", "new", b"{}"), "write=Key:new"),
        (RenewObject("Key", "theirs", 60), "write=Key:theirs"),
        (update("theirs"), "write=Key'"),
        (RemoveObject("my-top"), "write=Key'"),
        (RemoveObject("my-timed"), "write=Flag:flag"),
        (RemoveObject("my-dated"), "owns a secret"),
        (update("my-top", ttl=60), "owns"),
        (update("my-top", deadline=5000), "owns"),
        (RenewObject("Key", "my-top", 60), "owns"),
        (AcquireLock("c" * 24, "their-lock", 60), "lock=their-lock"),
        (AcquireLock("c" * 24, "my-b", 60, rank=1), "rank"),
        (AcquireLock("d" * 24, "my-b", 60), "another owner"),
        (AcquireLock("theirs", "my-b", 60), "another owner"),
        (RenewLock(OTHER_LEASE), "another caller"),
        (ReleaseLock(name="my-lock"), "another caller"),
        (RemoveCredential("ci"), "send the request"),
        (Together((update("my-a"), update("theirs"))), "write=Key'"),
        (Together(stack="shop"), "anything but objects"),
    ]:
        with pytest.raises(PermissionDenied, match=text):
            state.ask_limited(body)
    for scope in (
        {"owner": OTHER_LEASE},
        {"owner": "theirs"},
        {"fences": (Fence("their-lock", 7),)},
        {"credential": "gone"},
    ):
        with pytest.raises(PermissionDenied, match="credential ci"):
            state.ask_limited(update("my-a"), **scope)
    with pytest.raises(LeaseLost):
        state.ask_limited(update("my-a"), fences=(Fence("my-lock", 4),))


def test_the_leader_allows_what_can_remove_nothing_of_others(state):
    for body in (
        update("my-timed", ttl=60),
        update("my-timed"),
        update("my-dated", deadline=5000),
        update("my-dated"),
    ):
        assert state.ask_limited(body).ttl_credential == ""
    assert state.ask_limited(RenewLock(LEASE)).renewals == 1
    with pytest.raises(LeaseLost):
        state.ask_limited(RenewLock("c" * 24))
    state.ask_limited(RemoveObject("my-held", force=True))
    assert (
        state.ask_limited(
            CreateObject("Key", "my-new", b"{}", ttl=9, known_fields="null"), owner=LEASE
        ).owner
        == LEASE
    )
    state.ask_limited(Together((RemoveObject("my-cycle", force=True),)))
    with pytest.raises(NotFound):
        state.ask_limited(RemoveObject("my-cycle"))
    state.ask(SetFinalizer("Key", True))
    assert state.ask_limited(update("my-a", ttl=60)).ttl_credential == state.credential
    assert state.ask(update("my-a", ttl=60)).ttl_credential == ""
    with pytest.raises(PermissionDenied, match="finalizer"):
        state.ask_limited(RemoveObject("my-a", force=True))


ACQUIRE, CREATE = (
    AcquireLock("c" * 24, "my-b", 60, limit=2, partitions=3),
    CreateObject("Key", "my-b", b"{}"),
)


@pytest.mark.parametrize(
    ("limit", "amount", "body"),
    [
        ("CLAIMS", 2, ACQUIRE),
        ("ALL_CLAIMS", 3, ACQUIRE),
        ("PARTITIONS", 5, ACQUIRE),
        ("LEASE_SECONDS", 60, ACQUIRE),
        ("DECLINED", 2, ReleasePartitions(LEASE, (), (0, 1))),
        ("OBJECTS", 1, CREATE),
        ("OBJECT_BYTES", 512, CREATE),
        ("STEPS", 1, Together((CREATE,))),
        ("FENCES", 1, CREATE),
    ],
)
def test_a_limit_can_be_reached_but_not_exceeded(state, limit, amount, body, monkeypatch):
    def allow(maximum):
        monkeypatch.setattr(access, limit, access.Limit("things", maximum))

    allow(amount - 1)
    with pytest.raises(ResourceExhausted):
        state.ask_limited(body, fences=(Fence("my-lock", 5),))
    allow(amount)
    state.ask_limited(body, fences=(Fence("my-lock", 5),))
    allow(0)
    state.ask_limited(RemoveObject("my-a"))


@pytest.mark.parametrize(
    ("owner", "is_limited"),
    [
        ("my-held", True),
        ("inherited", True),
        ("expiring", True),
        ("finalizing", False),
        ("trusted", False),
        ("my-cycle", False),
        (LEASE, False),
    ],
)
def test_what_a_credential_can_let_expire_owns_only_what_it_may_write(state, owner, is_limited):
    def is_refused(new):
        tx = state.begin()
        tx.change(tx.get("resource", "theirs"), WHY, generation=9)
        tx.create(new, WHY)
        try:
            access.check_adoption(tx, 0, owner)
        except PermissionDenied:
            return True
        return False

    state.put(stored("expiring", ttl_credential=state.credential))
    state.put(stored("finalizing", owner=LEASE, pending_delete=True))
    state.put(stored("trusted", owner=OTHER_LEASE))
    assert is_refused(stored("new")) == is_refused(Config("c", ConfigSpec("c"))) == is_limited
    rotated = Secret("v2", SecretSpec("v2"), predecessors=Predecessors("s"))
    assert not any(map(is_refused, (stored("my-new"), Node("n"), rotated, CODE)))
    state.ask(RemoveCredential("ci"))
    assert is_refused(stored("my-new")) == is_limited


def test_credentials_have_valid_and_unique_names_and_a_limit(monkeypatch):
    monkeypatch.setattr(credentials, "CREDENTIALS", access.Limit("credentials", 1))
    state = State()
    with pytest.raises(InvalidArgument):
        credentials.check_credential_name(7)
    with pytest.raises(InvalidArgument):
        state.ask(CreateCredential("a b"))
    state.grant()
    for body, error in (
        (CreateCredential("CI"), AlreadyExists),
        (CreateCredential("b"), InvalidArgument),
        (RemoveCredential("b"), NotFound),
    ):
        with pytest.raises(error, match="credential"):
            state.ask(body)


@pytest.mark.parametrize(
    ("format", "kind", "previous", "name"),
    [
        (7, "Key", "x", "a"),
        (7, "New", "x", "A"),
        (8, "Key", "x", "A"),
        (8, "Key", "a", "a"),
        (7, "New", "a", "a"),
        (8, "New", "a", "A"),
        (7, "Key", "A", "A"),
    ],
)
def test_a_grant_is_lowered_only_where_that_covers_no_further_objects(format, kind, previous, name):
    tx = State(Extension("e", ExtensionSpec("Key")), stored("a"), format=format).begin()
    given, before = Grants(read=[f"{kind}:A"]), Grants(read=[f"{kind}:{previous}"])
    assert credentials.grants_to_store(tx, given, before).read == (f"{kind}:{name}",)


@pytest.mark.parametrize(
    ("id", "since", "role"),
    [
        ("gone", 99, Role.WORKER),
        ("former", 10, Role.WORKER),
        ("former", 11, Role.MANAGER),
        ("other", 0, Role.MANAGER),
    ],
)
def test_a_managers_certificate_counts_until_its_demotion_or_removal(id, since, role):
    known = rights.Rights(Trust(removed=("gone",), demoted=(("former", 10.0),)))
    assert known.identity_of(Identity(id, Role.MANAGER, "s"), since).role is role
    assert known.is_removed(id) == (id == "gone")


@pytest.mark.parametrize(("key", "until"), [(b"own", 8200), (b"", 10_000)])
def test_role_changes_keep_the_list_of_former_managers(key, until):
    def become(role, desired):
        state.now = 10_000
        tx = state.begin()
        rights.record_role_changes(tx)
        tx.change(
            tx.node("n"), WHY, role=role, spec=NodeSpec(desired_role=desired), addr=str(tx.version)
        )
        rights.record_role_changes(tx)
        state.store.install(tx)
        return state.store.swarm.demoted

    manager, worker, other = Role.MANAGER, Role.WORKER, Demotion("other", 1e5, 1e10)
    state = State(Node("n"), format=6, demoted=(other,))
    state.put(replace(state.store.swarm, root_ca=RootCAState(key=key)))
    assert become(worker, manager) == become(manager, worker) == (other,)
    first = Demotion("n", until, 10_000 + state.store.swarm.spec.ca.node_cert_expiry)
    assert become(worker, worker) == become(worker, worker) == (other, first)
    assert become(worker, manager) == (other, replace(first, is_lifted=True))
    state.put(replace(state.store.swarm, certificates_until=1e9))
    assert become(worker, worker) == (other, Demotion("n", until + 1, 1e9))
