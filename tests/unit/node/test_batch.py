"""Several requests as one: all of them or none, and what they may refer to."""

from __future__ import annotations

import pytest

from pyswarm.errors import AlreadyExists, FailedPrecondition, NotFound, ResourceExhausted
from pyswarm.model import (
    ContainerSpec,
    NetworkAttachmentConfig,
    NetworkSpec,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    TaskSpec,
    formats,
)
from pyswarm.model.requests import (
    CreateNetwork,
    CreateSecret,
    CreateService,
    RemoveNetwork,
    Together,
)
from pyswarm.node.batch import PAYLOADS_BYTES_MAX
from unit.node.control_harness import Desk, sealed

SERVICE = ServiceSpec(
    "web",
    TaskSpec(
        container=ContainerSpec("nginx", secrets=(SecretReference("", "key"),)),
        networks=(NetworkAttachmentConfig("back"),),
    ),
)
KEY = CreateSecret(SecretSpec("key"), sealed(1))


def test_service_can_refer_to_objects_created_in_the_same_batch() -> None:
    desk = Desk()
    desk.ask(Together((CreateNetwork(NetworkSpec("back")), KEY, CreateService(SERVICE))))
    service = desk.store.by_name("service", "web")
    assert service.spec.task.networks[0].target == desk.store.by_name("network", "back").id
    (reference,) = service.spec.task.container.secrets
    assert reference.secret_id == desk.store.by_name("secret", "key").id


def test_one_rejected_request_rejects_the_batch_and_is_named() -> None:
    desk = Desk()
    steps = (CreateNetwork(NetworkSpec("back")), CreateService(SERVICE), KEY)
    with pytest.raises(Exception, match="malformed secret reference") as caught:
        desk.ask(Together(steps))
    assert caught.value.details == {"kind": "service", "name": "web"}
    assert desk.store.by_name("network", "back") is None

    desk.ask(CreateNetwork(NetworkSpec("back")))
    with pytest.raises(AlreadyExists) as taken:
        desk.ask(Together(steps[:1]))
    assert taken.value.details == {"kind": "network", "name": "back"}
    with pytest.raises(NotFound):
        desk.ask(Together((RemoveNetwork("gone"),)))


def test_payloads_beyond_an_entry_of_the_log_are_refused_at_once() -> None:
    whole = PAYLOADS_BYTES_MAX // 500_000 + 1
    steps = tuple(
        CreateSecret(SecretSpec(f"key{number}"), sealed(500_000)) for number in range(whole)
    )
    with pytest.raises(ResourceExhausted, match="bytes of secrets and configs"):
        Desk().ask(Together(steps))


def test_batch_is_rejected_while_older_managers_remain() -> None:
    with pytest.raises(FailedPrecondition, match=r"Together\.steps is not known to all managers"):
        formats.check_within(Together((KEY,)), 1)
    formats.check_within(Together((KEY,)), formats.FORMAT)
