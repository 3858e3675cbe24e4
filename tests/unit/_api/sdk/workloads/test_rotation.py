"""What a service's spec says after a secret or config was rotated."""

from __future__ import annotations

import pytest
import trio

from pyswarm._api.sdk.workloads.rotation import with_new_version
from pyswarm.model import (
    Config,
    ConfigReference,
    ConfigSpec,
    ContainerSpec,
    CredentialSpec,
    Privileges,
    ServiceSpec,
    TaskSpec,
    validate_service_spec,
)
from pyswarm.testing import LocalSwarm


def test_credential_spec_follows_its_rotated_config() -> None:
    container = ContainerSpec(
        image="web",
        configs=(ConfigReference("1", "account", runtime=True), ConfigReference("2", "nginx")),
        privileges=Privileges(credential_spec=CredentialSpec(config="1")),
    )
    old = ServiceSpec("web", TaskSpec(container))
    new = with_new_version(old, ["1"], Config("3", ConfigSpec("account_v2")))
    validate_service_spec(new)
    rotated = ConfigReference("3", "account_v2", runtime=True)
    assert new.task.container.configs == (rotated, ConfigReference("2", "nginx"))
    assert new.task.container.privileges.credential_spec.config == "3"


@pytest.mark.parametrize("length", [61, 64])
async def test_a_long_name_stands_for_its_shortened_versions(length: int) -> None:
    name, similar = (end.rjust(length, "K") for end in "ab")
    seen = []

    async def app(task) -> None:
        seen.append(task.secrets[name])
        await trio.sleep_forever()

    async with LocalSwarm(1, 0, images={"app": app}, virtual_time=True) as swarm:
        cluster = swarm["node-1"]
        for one in (name, similar):
            await cluster.secrets.create(one, "1")
        await cluster.services.create("web", image="app", secrets=[name])
        for number in range(2, 12):
            await cluster.secrets.rotate(similar, "other")
            latest = await cluster.secrets.rotate(name, str(number))
        await cluster.services.apply("web", image="app", secrets=[name])
        assert latest.name.endswith("_v11") and await cluster.secrets.get(name) == latest
        assert seen[-1] == b"11" and len(await cluster.secrets.list()) == 2
