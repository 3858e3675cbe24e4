"""A misspelt keyword names the method that was called, and suggests the nearest keyword."""

from __future__ import annotations

import attrs
import pytest

from pyswarm import Cluster, InvalidArgument, LocalSwarm, NetworkSpec, NodeSpec, blocking
from pyswarm._api.sdk import options
from pyswarm.errors import UnknownKeyword
from pyswarm.scheduler import planfile
from pyswarm.testing import placement
from support.first_mistakes import MISTAKES, check_first_mistakes, message


async def test_misspelt_keyword_gets_a_suggestion_in_process() -> None:
    async with LocalSwarm(managers=1, workers=0) as swarm:
        await check_first_mistakes(swarm["node-1"])


def test_misspelt_keyword_gets_a_suggestion_in_blocking_code() -> None:
    with blocking.Cluster.init() as cluster:
        web = cluster.services.create(name="web", replicas=0)
        for method, wrong, right, call in MISTAKES:
            with pytest.raises(UnknownKeyword, match=message(method, wrong, right)):
                call(cluster, web, **{wrong: 1})


def test_without_a_near_keyword_the_hint_lists_them() -> None:
    with pytest.raises(TypeError, match=r"argument 'xyz'\n") as caught:
        Cluster.connect("unix:///nowhere", xyz=1)
    assert isinstance(caught.value, InvalidArgument)
    assert caught.value.hint == "It accepts url, write, certificates, secret."


def test_typed_keywords_match_the_accepted_parameters() -> None:
    assert {*options.NodeChanges.__annotations__} == {
        *attrs.fields_dict(NodeSpec),
        "label_add",
        "label_rm",
    }
    assert {*options.NetworkOptions.__annotations__, "name"} == {*attrs.fields_dict(NetworkSpec)}
    assert {*placement.NodeKeys.__annotations__, "name"} == {*planfile.NODE_KEYS}
    assert {*placement.ServiceKeys.__annotations__, "name"} == {*planfile.SERVICE_KEYS}


@pytest.mark.parametrize(
    ("keyword", "advice"),
    [
        ("retries", "restart_max_attempts"),
        ("completions", "`replicas`"),
        ("ttl", "remove_after"),
        ("parallelism", "max_concurrent"),
    ],
)
async def test_a_job_keyword_of_another_system_leads_to_ours(keyword: str, advice: str) -> None:
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        with pytest.raises(TypeError, match=advice):
            await swarm["node-1"].services.create("job", mode="replicated-job", **{keyword: 3})
