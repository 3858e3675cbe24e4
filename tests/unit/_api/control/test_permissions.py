"""The arguments that a limited caller may pass, what it sees, and what its calls cost."""

import pytest

from pyswarm._api.control import permissions
from pyswarm._api.control.pacing import OBJECT_S, SCAN_S
from pyswarm._api.control.permissions import METHODS
from pyswarm._api.sdk.admin.health import Health, Problem
from pyswarm._api.sdk.events import Event
from pyswarm.errors import InvalidArgument, PermissionDenied, ResourceExhausted
from pyswarm.model import (
    Config,
    ConfigSpec,
    ContainerSpec,
    Extension,
    ExtensionSpec,
    Grants,
    Lock,
    Node,
    Predecessors,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    replace,
)
from pyswarm.model.custom_objects.object_filter import ObjectFilter
from support.control_harness import WHY, sealed
from support.stored_state import State, access_with, stored

ACCESS, MONITOR = access_with(), access_with(Grants(monitor=True))
MINE, THEIRS, FLAG = stored("my-a"), stored("theirs"), stored("flag", "Flag")
OWN_LOCK = Lock(
    "own", "my-lock", 9.0, credential="ci", partitions=8, owned=((0, 1),), declined=(1,)
)
THEIR_LOCK = Lock("other", "their-lock", 9.0)
LONG, KEY = "x" * 513, {"kind": "Key", "name": "my-a", "payload": b"{}"}
CREATE = "create", "object", "Key"


@pytest.fixture
def store():
    return State(MINE, THEIRS, FLAG, OWN_LOCK, THEIR_LOCK).store


def check(store, method, arguments):
    permissions.permission_for(ACCESS, *method.split(".")).check(ACCESS, store, arguments)


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("objects._find", KEY),
        ("objects._create", KEY),
        ("objects._list", {"kind": "Key"}),
        ("objects._wait_changed", {"id": "flag"}),
        ("objects._remove", {"id": LONG[1:]}),
        ("objects._remove_together", {"objects": [("a", 0)] * 1024}),
        ("locks.list", {}),
        ("locks._acquire", {"name": "my-a"}),
        ("locks._renew", {"id": "own"}),
        ("locks._renew", {"id": "unknown"}),
        (
            "transactions._commit",
            {
                "changes": [
                    (*CREATE, "MY-a", b"{}"),
                    ("update", "object", "my-a", 1, b"{}"),
                    ("remove", "object", "a"),
                ]
            },
        ),
    ],
)
def test_a_call_within_the_grants_raises_nothing(store, method, arguments):
    check(store, method, arguments)


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        *((f"objects._{one}", KEY | {"name": "a"}) for one in ("find", "create", "apply", "renew")),
        *((f"objects._{one}", {"kind": "Other"}) for one in ("list", "updates", "last_change")),
        *((f"objects._{one}", {"id": "theirs"}) for one in ("wait_changed", "is_permanent")),
        *((f"objects._{one}", {"id": "flag"}) for one in ("update", "remove")),
        *(
            (f"locks.{one}", {"name": "a"})
            for one in ("list", "_records", "_acquire", "_check_grant")
        ),
        *(
            (f"locks._{one}", {"id": "other"})
            for one in ("renew", "release", "wait_granted", "wait_share")
        ),
        ("objects._updates", {"kind": "Key", "owned": True}),
        ("locks._acquire", {"name": "my-a", "rank": 1}),
        ("transactions._commit", {"changes": [("remove", "service", "a")]}),
        ("transactions._commit", {"changes": [(*CREATE, "MY-a", b"{}", {}, 1, 0, 0, True)]}),
        ("transactions._commit", {"changes": [("check", "object", "flag", 1, b"{}")]}),
        ("services.list", {}),
        ("secrets.list", {}),
    ],
)
def test_a_call_beyond_the_grants_is_denied(store, method, arguments):
    with pytest.raises(PermissionDenied):
        check(store, method, arguments)


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("objects._remove", {"id": LONG}),
        ("objects._remove", {"id": b"a"}),
        ("objects._remove_together", {"objects": [(LONG, 0)]}),
        ("objects._remove_together", {"objects": [], "labels": [LONG]}),
        ("objects._list", {"kind": "Key", "where": "a"}),
        ("objects._list", {"kind": "Key", "labels": LONG * 16}),
        ("objects._create", KEY | {"payload": b"{"}),
        ("objects._create", KEY | {"payload": b"{}" + b" " * permissions.OBJECT_BYTES.maximum}),
        ("objects._update", {"id": "my-a", "payload": b"{"}),
        ("transactions._commit", {"changes": [("remove", "object", LONG)]}),
    ],
)
def test_a_malformed_argument_is_refused(store, method, arguments):
    with pytest.raises(InvalidArgument):
        check(store, method, arguments)


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("objects._remove_together", {"objects": [("a", 0)] * 1025}),
        ("locks._check_grant", {"name": "my-a", "ttl": 301}),
        ("transactions._commit", {"changes": [("remove", "object", "a")] * 1025}),
    ],
)
def test_a_call_beyond_a_limit_is_refused(store, method, arguments):
    with pytest.raises(ResourceExhausted):
        check(store, method, arguments)


def test_a_monitor_may_list_services():
    assert permissions.permission_for(MONITOR, "services", "list").needs_monitor


@pytest.mark.parametrize(
    ("conditions", "prefix", "is_kept"),
    [(16, "", True), (17, "", False), (1, LONG * 16, False)],
    ids=["cheap", "conditions", "length"],
)
def test_a_costly_filter_is_left_to_the_client(conditions, prefix, is_kept):
    where = ObjectFilter.of(",".join(f"k{n}!=v" for n in range(conditions)), prefix=prefix)
    METHODS["objects._list"].check(ACCESS, None, arguments := {"kind": "Key", "where": where})
    assert arguments["where"] == (where if is_kept else ObjectFilter())


def test_a_list_has_only_the_objects_that_the_caller_may_read():
    assert METHODS["objects._list"].show(ACCESS, [MINE, THEIRS]) == [MINE]


def test_a_caller_sees_the_whole_queues_of_its_locks_and_no_others():
    rival = replace(THEIR_LOCK, name="my-lock")
    assert METHODS["locks.list"].show(ACCESS, [rival, THEIR_LOCK]) == [rival]
    assert METHODS["locks._records"].show(ACCESS, [OWN_LOCK, THEIR_LOCK]) == [OWN_LOCK]


def test_a_caller_sees_only_its_own_leases_of_held_objects():
    own, theirs = (replace(lock, name="held/Key/1") for lock in (OWN_LOCK, THEIR_LOCK))
    assert METHODS["locks.list"].show(ACCESS, [own, theirs]) == [own]


def test_a_watch_has_only_the_objects_that_the_caller_may_read():
    hidden = [("put", THEIRS), ("remove", THEIRS), ("owned", MINE)]
    visible = [("put", MINE), ("remove", FLAG), ("at", (1, 2))]
    updates = [("list", ("my-a", "theirs", "flag")), *hidden, *visible]
    assert METHODS["objects._updates"].show(ACCESS, updates) == [("list", ("my-a",)), *visible]


def test_events_are_filtered_and_the_last_remaining_one_ends_its_entry():
    changes = [
        ("resource", MINE, None),
        ("lock", None, OWN_LOCK),
        ("resource", None, THEIRS),
        ("lock", THEIR_LOCK, None),
        ("node", None, Node("n")),
        ("extension", None, Extension("e", ExtensionSpec("Key"))),
    ]
    events = [
        Event(1, 0.0, kind, "update", (old or new).id, "", WHY, old, new)
        for kind, old, new in changes
    ]
    for caller, seen in (ACCESS, [("my-a", False), ("own", True)]), (MONITOR, [("n", True)]):
        assert [
            (one.id, one.is_last) for one in METHODS["cluster.events"].show(caller, events)
        ] == seen


def test_health_hides_the_names_of_objects():
    problems = [Problem(code, "error", "payroll", "payroll") for code in ("disk", "object-stuck")]
    disk, stuck = METHODS["cluster._health"].show(MONITOR, Health(True, problems)).problems
    assert "payroll" in disk.message
    assert "payroll" not in repr(stuck)


def test_sealed_data_is_removed_from_every_place_that_has_it():
    def values(auth, payload, digests):
        task = TaskSpec(container=ContainerSpec(image="web", registry_auth=auth))
        spec, config = ServiceSpec(name="web", task=task), Config("c", ConfigSpec("c"), payload)
        rotated = replace(config, predecessors=Predecessors("c", digests))
        return [
            Service("s", spec, previous_spec=spec),
            Task(id="t", service_id="s", spec=task),
            config,
            rotated,
            TaskSpec(),
            MINE,
        ]

    assert [*map(permissions.redacted, values("sealed", sealed(), (b"d",)))] == values("", None, ())


QUEUE = 1 / 4 + 8 / 2 + 1 / 16  # the cost of the queue of OWN_LOCK, in objects


@pytest.mark.parametrize(
    ("method", "arguments", "objects"),
    [
        ("objects._list", {"kind": "Flag"}, 1 + SCAN_S / OBJECT_S),
        ("objects._list_all", {}, 2 + 2 * SCAN_S / OBJECT_S),
        ("locks._renew", {"id": "own"}, 2 / 64),
        ("locks._renew", {"id": "a"}, 0),
        ("locks._acquire", {"name": "my-lock"}, 2 * QUEUE),
        ("locks._acquire", {"name": "a", "partitions": 10**9}, permissions.PARTITIONS.maximum),
        ("locks._release_partitions", {"id": "own"}, QUEUE),
        ("locks._release_partitions", {"id": "a"}, permissions.PARTITIONS.maximum / 4),
    ],
)
def test_a_call_costs_what_it_has_to_read(store, method, arguments, objects):
    assert METHODS[method].cost(ACCESS, store, arguments) == pytest.approx(objects * OBJECT_S)


@pytest.mark.parametrize(("name", "scanned"), [(None, 2), ("my-lock", 1)])
def test_listing_locks_costs_what_it_has_to_scan(store, name, scanned):
    assert METHODS["locks.list"].search_cost(ACCESS, store, {"name": name}) == scanned * SCAN_S


@pytest.mark.parametrize(
    "method", ["task_commands._check", "task_commands._output", "volumes._list", "volumes.remove"]
)
def test_no_grant_allows_commands_in_tasks_or_access_to_volumes(method):
    for access in ACCESS, MONITOR:
        with pytest.raises(PermissionDenied):
            permissions.permission_for(access, *method.split("."))
