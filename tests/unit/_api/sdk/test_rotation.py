"""What a service's spec says after a secret or config was rotated."""

from __future__ import annotations

from pyswarm._api.sdk.rotation import with_new_version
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
