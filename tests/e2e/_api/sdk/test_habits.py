"""Calls that users know from other libraries work, or their errors name pyswarm's counterpart."""

from __future__ import annotations

import ast
import inspect
from pathlib import Path
from unittest import mock

import attrs
import pytest

import pyswarm
from pyswarm import LocalSwarm, blocking
from pyswarm._base.hints import HINTS, KEYWORD, keyword_hint
from pyswarm._base.keywords import _accepted_keywords
from support.calling_styles import Caller, caller as caller, done


@attrs.frozen
class Flag:
    on: bool = False


@pytest.mark.long
def test_at_least_90_of_103_habitual_calls_work_or_lead_and_none_misleads() -> None:
    lines = Path(__file__).with_name("habitual_calls.txt").read_text().splitlines()
    calls = [line.split(" => ") for line in lines if not line.startswith("#")]
    wrong = []
    with blocking.Cluster.init() as cluster:
        names = {"pyswarm": pyswarm, "Cluster": blocking.Cluster, "Flag": Flag, "c": cluster}
        names["web"] = cluster.services.create("web", command=["sleep", "100"])
        for call, expected in calls:
            try:
                eval(call, names)
                result = "works"
            except pyswarm.SwarmError as error:
                result = f"{error} {error.hint}"
            except (AttributeError, TypeError) as error:
                result = str(error) if ". " in str(error) or ": " in str(error) else "no lead"
            is_expected = result == expected if expected == "works" else expected in result
            if not is_expected or "Did you mean" in result:
                wrong.append((call, result))
    assert wrong == []
    assert len(calls) == 103 and sum(expected != "no lead" for _, expected in calls) >= 90


def resolve(node: ast.expr, place: object, results: dict[str, object]) -> object:
    """Look up an expression without making its calls, for which ``results`` has stand-ins."""
    if isinstance(node, ast.Name):
        return pyswarm if node.id == "pyswarm" else getattr(place, node.id)
    if isinstance(node, ast.Attribute):
        return getattr(resolve(node.value, place, results), node.attr)
    function = resolve(node.func, place, results)
    inspect.signature(function).bind_partial(*node.args)
    assert all(keyword.arg in _accepted_keywords(function) for keyword in node.keywords)
    return results.get(function.__name__)


async def test_hints_are_given_for_missing_attributes_and_name_existing_ones() -> None:
    async with LocalSwarm(managers=1, workers=0) as swarm, swarm["node-1"].lock("a") as lease:
        cluster = swarm["node-1"]
        web, flags = await cluster.services.create("web", image="app"), cluster.objects(Flag)
        flag, secret = await flags.create("a", Flag()), await cluster.secrets.create("s", "x")
        objects = [cluster, web, flags, flag, secret, lease, cluster.node, *await web.tasks()]
        objects.append(cluster.services)
        places = {type(one).__name__: one for one in objects}
        places |= {"pyswarm": pyswarm, "Collection": cluster.services, "Handle": secret}
        for place in HINTS.keys() - {KEYWORD}:
            owner, _, method = place.partition(".")
            for names, hint in HINTS[place].items():
                for code in hint.split("`")[1::2]:
                    expression = ast.parse(code, mode="eval").body
                    resolve(expression, places[owner], {"objects": flags, "get": flag})
                for name in names.split():
                    with pytest.raises(TypeError if method else AttributeError) as caught:
                        await done(getattr(places[owner], method or name)(**{name: 1}))
                    assert hint in str(caught.value)


def test_keyword_hints_name_only_keywords_that_the_function_accepts() -> None:
    functions = [pyswarm.service_spec, pyswarm.Services.list, pyswarm.ServiceHandle.logs]
    functions += [pyswarm.Cluster.connect, pyswarm.Cluster.lock, pyswarm.ServiceHandle.update]
    for names, hint in HINTS[KEYWORD].items():
        for name in names.split():
            candidates = [one for one in map(_accepted_keywords, functions) if name not in one]
            assert hint in [keyword_hint("f", name, accepted) for accepted in candidates]
    assert keyword_hint("f", "mem_limit", ["label"]) == ""


def test_assigning_to_a_handle_warns_but_patching_does_not(caller: Caller, monkeypatch) -> None:
    async def behaviour(cluster) -> None:
        web = await done(cluster.services.create("web", image="greeter", replicas=0))
        flag = await done(cluster.objects(Flag).create("a", Flag()))
        with mock.patch.object(web, "spec", "patched"), mock.patch.object(flag, "update") as update:
            assert web.spec == "patched" and flag.update is update
        assert web.spec.name == "web"
        monkeypatch.setattr(web, "version", 0)
        web.remove = mock.Mock()
        with pytest.raises(AttributeError, match="Use `scale"):
            web.replicas = 5
        assert web.replicas == 0
        for name in ("on", "value"):
            with pytest.raises(AttributeError, match="Use `update"):
                setattr(flag, name, True)
        with pytest.raises(AttributeError, match="Use `update"):
            flag.spec = Flag(True)

    caller.run(behaviour)


@pytest.mark.parametrize("cls", [pyswarm.Cluster, blocking.Cluster])
def test_an_address_in_the_constructor_leads_to_connect(cls) -> None:
    with pytest.raises(TypeError, match=r"connect\("):
        cls("host:2377")


def test_a_plain_with_on_a_local_swarm_names_both_alternatives() -> None:
    with pytest.raises(TypeError, match=r"async with.*blocking\.Block"), LocalSwarm():
        pass


@attrs.frozen
class Share:
    parts: int

    @property
    def size(self) -> float:
        return 1 / self.parts


async def test_looking_for_an_attribute_runs_none_of_the_specs_code() -> None:
    async with LocalSwarm(managers=1, workers=0) as swarm:
        share = await swarm["node-1"].objects(Share).create("a", Share(0))
        for name in ("size", "parts"):
            with pytest.raises(AttributeError, match=f"Use `spec.{name}`"):
                getattr(share, name)


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("base", [pyswarm.ObjectHandle, pyswarm.ServiceHandle])
def test_a_subclass_of_a_handle_may_have_attributes_of_its_own(base) -> None:
    class Fake(base):
        def __init__(self) -> None:
            self.value, self.calls = None, []

    assert Fake().calls == []
    with pytest.raises(AttributeError, match="'cals'"):
        Fake().cals  # noqa: B018


async def test_hints_do_not_hide_the_getattr_of_a_later_base_class() -> None:
    class Settings:
        def __getattr__(self, name: str) -> str:
            if name != "region":
                raise AttributeError(name)
            return "north"

    class Application(pyswarm.Cluster, Settings):
        pass

    async with Application.init(executor=pyswarm.CallableExecutor()) as application:
        assert application.region == "north" and not hasattr(application, "zone")


def test_too_many_positional_arguments_lead_to_the_keywords(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        for collection in cluster.services, cluster.objects(Flag):
            with pytest.raises(TypeError, match="by keyword: stale, default"):
                await done(collection.get("absent", None))
        with pytest.raises(TypeError, match=r"by keyword: .*availability"):
            await done(cluster.node.update({"Availability": "drain"}))
        with pytest.raises(TypeError, match=r"'reference'$"):
            await done(cluster.services.get())

    caller.run(behaviour)


async def test_a_closed_cluster_shows_its_state() -> None:
    async with pyswarm.Cluster.init(executor=pyswarm.CallableExecutor()) as cluster:
        assert not repr(cluster).endswith(" closed>")
    assert repr(cluster).endswith(" closed>")
    assert "stopped" in str((await cluster.health()).problems)
