"""Versions of a stack's secret swap names, and existing specs keep their references."""

from __future__ import annotations

import pytest

from pyswarm.errors import InvalidArgument, OutOfSequence
from pyswarm.model import ContainerSpec, SecretReference, SecretSpec, ServiceSpec, TaskSpec
from pyswarm.model.formats import FORMAT
from pyswarm.model.requests import CreateSecret, CreateService, UpdateSecret, UpdateService
from unit.node.control_harness import Desk, sealed


def web(id: str, name: str) -> ServiceSpec:
    container = ContainerSpec("nginx", secrets=(SecretReference(id, name, "key"),))
    return ServiceSpec("web", TaskSpec(container=container))


def test_new_secret_version_takes_over_the_original_name() -> None:
    desk = Desk(format=FORMAT)
    first = desk.ask(CreateSecret(SecretSpec("key"), sealed(1)))
    second = desk.ask(CreateSecret(SecretSpec("key_v2"), sealed(2), version_of="key"))
    service = desk.ask(CreateService(web(first.id, "key")))
    service = desk.ask(UpdateService(service.id, service.version, web(second.id, "key_v2")))

    with pytest.raises(OutOfSequence):
        desk.ask(UpdateSecret(second.id, second.version - 1, name="key"))
    with pytest.raises(InvalidArgument, match="only updates to Labels"):
        desk.ask(UpdateSecret(second.id, second.version, name="another"))
    desk.ask(UpdateSecret(second.id, second.version, name="key"))
    assert desk.store.by_name("secret", "key").id == second.id
    assert desk.store.by_name("secret", "key_v2").id == first.id

    # What a client has read keeps its meaning, and so does the spec before.
    service = desk.ask(UpdateService(service.id, service.version, web(second.id, "key_v2")))
    assert service.spec == web(second.id, "key")
    with pytest.raises(InvalidArgument, match="secret not found: other"):
        desk.ask(UpdateService(service.id, service.version, web(second.id, "other")))
    first_again = desk.store.by_name("secret", "key_v2")
    desk.ask(UpdateSecret(first.id, first_again.version, name="key"))
    back = desk.ask(UpdateService(service.id, service.version, rollback=True))
    assert back.spec == web(second.id, "key_v2")
