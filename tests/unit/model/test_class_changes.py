"""Two releases of a class share an object: nothing is moved, misread or dropped."""

import dataclasses
import inspect
import json
import uuid
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import date, datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings, strategies as st
from pydantic import AliasChoices, BaseModel, ConfigDict, Field

import pyswarm
from pyswarm import FailedPrecondition, InvalidArgument, UndecodableObject
from pyswarm.model.custom_objects.object_codec import ObjectCodec, plain_json
from pyswarm.testing import check_releases


def store(*specs):
    """Return the stored form after each of the specs was written over the one before."""
    stored = None
    for spec in specs:
        stored = ObjectCodec(type(spec)).write(spec, stored, "one")
    return stored


def read(cls, stored):
    return ObjectCodec(cls).decode(stored.payload, "one", stored.version)


def record(name, /, **fields):
    """Make a frozen dataclass. A field is a type, or a pair of a type and a default."""
    declared = [
        (key, hint[0], field(default=hint[1])) if type(hint) is tuple else (key, hint)
        for key, hint in fields.items()
    ]
    return make_dataclass(name, declared, frozen=True)


OldUser = record("User", name=str, email=str)
NewUser = record("User", name=str, email=str, is_admin=(bool, False))
OldTeam, NewTeam = record("Team", users=list[OldUser]), record("Team", users=list[NewUser])
ALICE, BOB = NewUser("alice", "a", True), NewUser("bob", "b")


def test_a_list_item_keeps_its_unknown_fields_by_its_name():
    changed = OldTeam([OldUser("carol", "c"), OldUser("bob", "new"), OldUser("alice", "new")])
    assert read(NewTeam, store(NewTeam([ALICE, BOB]), changed)).users == [
        NewUser("carol", "c"),
        NewUser("bob", "new"),
        NewUser("alice", "new", True),
    ]


def test_an_item_that_was_either_renamed_or_replaced_is_refused():
    with pytest.raises(FailedPrecondition, match=r"\$\.users\[0\]\.is_admin"):
        store(NewTeam([ALICE]), OldTeam([OldUser("carol", "a")]))
    in_two_steps = store(NewTeam([ALICE]), OldTeam([]), OldTeam([OldUser("carol", "a")]))
    assert read(NewTeam, in_two_steps).users == [NewUser("carol", "a")]


def test_removing_one_of_two_items_that_look_equal_is_refused():
    team = NewTeam([ALICE, replace(ALICE, is_admin=False)])
    with pytest.raises(FailedPrecondition, match="is_admin"):
        store(team, OldTeam([OldUser("alice", "a")]))


def test_an_item_that_moves_to_another_list_or_field_is_refused():
    old, new = (
        record("Team", users=list[cls], guests=list[cls], lead=(cls | None, None))
        for cls in (OldUser, NewUser)
    )
    alice, carol = OldUser("alice", "changed"), OldUser("carol", "c")
    for moved in old([], [alice]), old([], [], alice):
        with pytest.raises(FailedPrecondition, match=r"\$\.users\[0\]\.is_admin"):
            store(new([ALICE], []), moved)
    assert read(new, store(new([ALICE], []), old([], [carol]))) == new([], [NewUser("carol", "c")])


names = st.sampled_from("abcd")


@pytest.mark.long
@settings(max_examples=150)
@given(
    st.dictionaries(names, st.booleans()),
    st.lists(st.builds(OldUser, names, st.sampled_from("xy")), unique_by=lambda user: user.name),
    st.sampled_from([list, frozenset]),
)
def test_no_update_changes_who_is_an_administrator(admins, users, container):
    old, new = (record("Team", users=container[cls]) for cls in (OldUser, NewUser))
    before = new(container(NewUser(name, "x", is_admin) for name, is_admin in admins.items()))
    try:
        after = read(new, store(before, old(container(users))))
    except FailedPrecondition:
        kept = {user.name for user in users}
        assert admins.keys() - kept
        assert kept - admins.keys()
    else:
        expected = [NewUser(one.name, one.email, admins.get(one.name, False)) for one in users]
        assert after.users == container(expected)


def test_nested_objects_that_swap_places_or_change_their_name_are_refused():
    old_disk, new_disk = record("Disk", size=int), record("Disk", size=int, ssd=(bool, False))
    old, new = (record("Host", main=cls, spare=cls) for cls in (old_disk, new_disk))
    before = new(new_disk(1, True), new_disk(2))
    assert read(new, store(before, old(old_disk(5), old_disk(2)))).main == new_disk(5, True)
    with pytest.raises(FailedPrecondition, match=r"\.ssd"):
        store(before, old(old_disk(2), old_disk(1)))
    old, new = record("Team", lead=OldUser), record("Team", lead=NewUser)
    with pytest.raises(FailedPrecondition, match=r"\$\.lead\.is_admin"):
        store(new(ALICE), old(OldUser("bob", "b")))


Disk, Archive = record("Disk", path=str), record("Archive", bucket=str)
Backup = record("Backup", target=Disk | Archive, hour=(int, 0))


def test_unknown_fields_stay_with_their_member_of_a_union():
    disk = record("Disk", path=str, days=(int, 7))
    archive = record("Archive", bucket=str, days=(int, 3650))
    new = record("Backup", target=disk | archive)
    assert read(new, store(new(disk("/a", 1)), Backup(Disk("/b")))).target == disk("/b", 1)
    assert read(new, store(new(disk("/a", 1)), Backup(Archive("b")))).target == archive("b")


def test_a_new_member_of_a_union_is_not_taken_for_an_old_one():
    tape = record("Tape", bucket=str, slot=int)
    new = record("Backup", target=Disk | Archive | tape)
    for old in Backup, record("Backup", target=Archive):
        with pytest.raises(UndecodableObject, match=r"stored as Tape.* @ \$\.target"):
            read(old, store(new(tape("vault", 1))))
    assert store(new(Disk("/a")), Backup(Disk("/a")), new(Disk("/a"))) == store(
        new(Disk("/a")), Backup(Disk("/a"))
    )


def test_a_value_that_an_older_class_reads_less_precisely_stays():
    old, new = record("Job", due=str, size=int), record("Job", due=str | date, size=int)
    stored = store(new(date(2027, 1, 5), 1), old("2027-01-05", 2))
    assert read(new, stored) == new(date(2027, 1, 5), 2)


class Before(BaseModel):
    model_config = ConfigDict(extra="forbid")
    replicas: int = 1


class Aliased(BaseModel):
    size: int = Field(1, alias="replicas")
    at: datetime = Field(datetime(2027, 1, 5, tzinfo=ZoneInfo("Asia/Tokyo")), alias="when")


class WithChoices(BaseModel):
    size: int = Field(1, validation_alias=AliasChoices("size", "replicas"))
    zone: str = "a"


overrides_extra = pytest.mark.skipif(
    "extra" not in inspect.signature(BaseModel.model_validate).parameters,
    reason="a model that forbids extra fields reads added ones from Pydantic 2.12 on",
)


@overrides_extra
@pytest.mark.parametrize("new", [Aliased, WithChoices])
def test_a_field_with_its_former_name_as_an_alias_has_one_value(new):
    assert read(Before, store(new(replicas=5))).replicas == 5
    assert read(Before, store(Before(replicas=3), new(replicas=5))).replicas == 5
    assert read(new, store(new(replicas=5), Before(replicas=7))) == new(replicas=7)


@overrides_extra
def test_a_model_that_forbids_extra_fields_keeps_those_of_a_later_release():
    stored = store(WithChoices(size=2, zone="b"), Before(replicas=3))
    assert read(WithChoices, stored) == WithChoices(size=3, zone="b")


def test_an_alias_that_only_spells_a_name_differently_is_not_stored():
    class Spelled(BaseModel):
        size_gb: int = Field(alias="sizeGb")

    assert json.loads(store(Spelled(sizeGb=1)).payload) == {"size_gb": 1}


# -- versions

V1 = record("Database", size_mb=int, note=(str, ""))


def upgrade(stored, version):
    return {"engine": "postgres", "size_gb": stored["size_mb"] // 1024}


def downgrade(data):
    return {"size_mb": data["size_gb"] * 1024}


def version_2(**functions):
    @pyswarm.kind("Database", version=2, upgrade=upgrade, **functions)
    @dataclass
    class Postgres:
        engine: str
        size_gb: int

    return Postgres


V2, Bridge = version_2(), version_2(downgrade=downgrade)


def test_an_object_is_upgraded_when_read_and_stored_in_the_new_form_when_written():
    assert read(V2, store(V1(2048))) == V2("postgres", 2)
    stored = store(V1(2048), V2("postgres", 2))
    assert (stored.version, plain_json(stored.payload)) == (2, {"engine": "postgres", "size_gb": 2})


def test_a_later_version_is_neither_read_nor_overwritten():
    for attempt in lambda: read(V1, store(V2("a", 1))), lambda: store(V2("a", 1), V1(1)):
        with pytest.raises(UndecodableObject, match=r"version 2.*version 1"):
            attempt()


def test_an_object_whose_upgrade_fails_can_be_replaced():
    broken = record("Database", other=int)(1)
    with pytest.raises(UndecodableObject, match=r"upgrade from version 1 to 2 failed: KeyError"):
        read(V2, store(broken))
    assert read(V2, store(broken, V2("a", 1))) == V2("a", 1)


def test_a_downgrade_keeps_what_only_the_previous_version_has():
    assert read(V1, store(V1(1500, "mine"), Bridge("postgres", 1))) == V1(1500, "mine")
    assert read(V1, store(V1(1500, "mine"), Bridge("postgres", 3))) == V1(3072, "mine")
    assert read(V1, store(V2("postgres", 1), Bridge("postgres", 3))) == V1(3072)


def test_a_spec_that_the_previous_version_cannot_hold_is_refused():
    with pytest.raises(InvalidArgument, match=r"as version 1.*\$\.engine"):
        store(Bridge("mysql", 1))
    assert read(V2, store(V2("mysql", 1), Bridge("mysql", 2))) == V2("mysql", 2)


def test_types_survive_an_upgrade_and_a_downgrade_that_move_them():
    cat, dog = record("Cat", name=str), record("Dog", name=str)
    old = record("Home", pet=cat | dog, at=datetime, ratio=float)
    new = pyswarm.kind(
        "Home",
        version=2,
        upgrade=lambda old, _: {"animal": old["pet"], "since": old["at"], "share": old["ratio"]},
        downgrade=lambda new, _: {"pet": new["animal"], "at": new["since"], "ratio": new["share"]},
    )(record("Home", animal=cat | dog, since=datetime, share=float))
    values = dog("rex"), datetime(2027, 1, 5, tzinfo=ZoneInfo("Asia/Tokyo")), 2
    check_releases(old, new, [(old(*values), new(*values))])
    assert read(new, store(old(*values))).since.tzinfo == ZoneInfo("Asia/Tokyo")


@pytest.mark.parametrize(
    "options",
    [{"version": 0}, {"version": "2"}, {"upgrade": upgrade}, {"version": 2, "upgrade": downgrade}],
)
def test_invalid_arguments_of_kind_are_refused(options):
    with pytest.raises(InvalidArgument):
        pyswarm.kind("Database", **options)


def test_check_releases_passes_compatible_classes():
    check_releases(V1, Bridge, [V1(1500, "mine"), (V1(1024), Bridge("postgres", 1))])
    check_releases(Bridge, V2, [Bridge("postgres", 1), V2("mysql", 1)])
    check_releases(V1, V2, [V1(1024), V2("mysql", 1)], rollback=False)


def test_check_releases_finds_another_kind_a_rename_and_a_random_default():
    old, renamed = record("Plan", keep_days=(int, 7)), record("Plan", days=(int, 7))
    with pytest.raises(AssertionError, match="different kinds, Plan and plans"):
        check_releases(old, pyswarm.kind("plans")(record("Plan", keep_days=int)), [old(1)])
    with pytest.raises(AssertionError, match="keep_days and the other has days"):
        check_releases(old, renamed, [old(365)])
    check_releases(old, renamed, [(old(), renamed())])
    token = ("token", str, dataclasses.field(default_factory=lambda: uuid.uuid4().hex))
    with pytest.raises(AssertionError, match="differently each time"):
        check_releases(
            old, dataclasses.make_dataclass("Plan", [token], bases=(old,), frozen=True), [old(1)]
        )


def test_check_releases_finds_an_upgrade_that_forgets_a_rename_and_a_new_required_field():
    old, keep = record("Plan", keep_days=(int, 7)), lambda spec, *_: spec
    forgets = pyswarm.kind("Plan", version=2, upgrade=keep, downgrade=keep)
    with pytest.raises(AssertionError, match="keep_days and the other has days"):
        check_releases(old, forgets(record("Plan", days=(int, 7))), [old(365)])
    required = record("Plan", owner=str, keep_days=(int, 7))
    with pytest.raises(AssertionError, match="new class cannot read"):
        check_releases(old, required, [required("shop")])


def test_check_releases_finds_incompatible_classes():
    with pytest.raises(AssertionError, match="stored as version 2"):
        check_releases(V1, V2, [V1(1024)])
    with pytest.raises(AssertionError, match=r"new class cannot read.*required field"):
        check_releases(V1, record("Database", size_mb=int, zone=str), [V1(1)])
    renamed = record("Database", size_mb=int, remark=(str, ""))
    with pytest.raises(AssertionError, match=r"new class reads.*not as"):
        check_releases(V1, renamed, [(V1(1, "a"), renamed(1, "a"))])


def test_an_update_does_not_read_a_form_that_its_class_has_just_written():
    built = []

    @dataclass
    class Counted:
        number: int

        def __post_init__(self):
            built.append(self.number)

    codec = ObjectCodec(Counted)
    first = codec.write(Counted(1), None)
    built.clear()
    assert codec.write(Counted(2), first) == (b'{"number":2}', 1)
    assert 1 not in built


def test_a_form_that_another_class_has_just_written_is_still_merged():
    old, new = record("Size", width=int), record("Size", depth=float, width=float)
    stored = ObjectCodec(new).write(new(2.0, 1.0), None)
    assert ObjectCodec(old).write(old(3), stored).payload == b'{"depth":2.0,"width":3}'
