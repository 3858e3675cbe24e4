"""Any service exports to a readable stack file, and lost settings are reported."""

from __future__ import annotations

import json

import attrs
import pytest
from hypothesis import given

from pyswarm.compose import export_stack, load_stack
from pyswarm.compose.export import comparable_spec
from pyswarm.errors import InvalidArgument
from pyswarm.model import Service, ServiceSpec
from pyswarm.model.rules.differences import differences
from support.spec_strategies import services

pytestmark = pytest.mark.long


@given(services)
def test_export_reports_settings_that_a_stack_file_cannot_express(spec: ServiceSpec) -> None:
    container = spec.task.container
    assert container is not None
    task = attrs.evolve(spec.task, container=attrs.evolve(container, image="acme/web:1"))
    spec = attrs.evolve(spec, name="shop_web", task=task)
    found = export_stack("shop", [Service("id", spec)])
    told = "\n".join(found.by_hand)
    data = json.dumps(found.data).encode()
    files = {"/srv/stack.yml": data}
    try:
        read = load_stack("shop", [*files], env={}, read=files.__getitem__)
    except InvalidArgument as error:
        for mistake in error.details["mistakes"]:
            assert f"{mistake['at']} has to be changed" in told
        return
    for one in differences(
        comparable_spec(spec, "web"), comparable_spec(read.services["shop_web"], "web")
    ):
        assert f"shop_web differs when deployed from this file: {one}" in told
