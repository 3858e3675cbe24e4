"""Versions of a stack's secret swap names, and existing specs keep their references."""

from __future__ import annotations

import pytest

from pyswarm.errors import InvalidArgument, OutOfSequence
from pyswarm.model import ContainerSpec, SecretReference, SecretSpec, ServiceSpec, TaskSpec
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.requests import (
    CreateSecret,
    CreateService,
    RollBackService,
    UpdateSecret,
    UpdateService,
)
from support.control_harness import ControlHarness, sealed


def web(id: str, name: str) -> ServiceSpec:
    container = ContainerSpec("nginx", secrets=(SecretReference(id, name, "key"),))
    return ServiceSpec("web", TaskSpec(container=container))


def test_new_secret_version_takes_over_the_original_name() -> None:
    harness = ControlHarness(format=FORMAT)
    first = harness.ask(CreateSecret(SecretSpec("key"), sealed(1)))
    second = harness.ask(CreateSecret(SecretSpec("key_v2"), sealed(2), version_of="key"))
    service = harness.ask(CreateService(web(first.id, "key")))
    service = harness.ask(UpdateService(service.id, service.version, web(second.id, "key_v2")))

    with pytest.raises(OutOfSequence):
        harness.ask(UpdateSecret(second.id, second.version - 1, name="key"))
    with pytest.raises(InvalidArgument, match="only updates to Labels"):
        harness.ask(UpdateSecret(second.id, second.version, name="another"))
    harness.ask(UpdateSecret(second.id, second.version, name="key"))
    assert harness.store.by_name("secret", "key").id == second.id
    assert harness.store.by_name("secret", "key_v2").id == first.id

    # A reference that a client has already read stays valid, and so does the previous spec.
    service = harness.ask(UpdateService(service.id, service.version, web(second.id, "key_v2")))
    assert service.spec == web(second.id, "key")
    with pytest.raises(InvalidArgument, match="secret not found: other"):
        harness.ask(UpdateService(service.id, service.version, web(second.id, "other")))
    first_again = harness.store.by_name("secret", "key_v2")
    harness.ask(UpdateSecret(first.id, first_again.version, name="key"))
    back = harness.ask(RollBackService(service.id, service.version))
    assert back.spec == web(second.id, "key_v2")
