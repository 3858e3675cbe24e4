"""Several requests as one: all of them or none, and what they may refer to."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._core.node.base.admission import Admission
from pyswarm._core.node.handlers.batch import PAYLOADS_BYTES_MAX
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
from pyswarm.model.probes import parse_ready
from pyswarm.model.requests import (
    CreateNetwork,
    CreateSecret,
    CreateService,
    RemoveNetwork,
    Together,
    UpdateService,
)
from support.control_harness import ControlHarness, sealed

SERVICE = ServiceSpec(
    "web",
    TaskSpec(
        container=ContainerSpec("nginx", secrets=(SecretReference("", "key"),)),
        networks=(NetworkAttachmentConfig("back"),),
    ),
)
KEY = CreateSecret(SecretSpec("key"), sealed(1))


def test_service_can_refer_to_objects_created_in_the_same_batch() -> None:
    harness = ControlHarness()
    harness.ask(Together((CreateNetwork(NetworkSpec("back")), KEY, CreateService(SERVICE))))
    service = harness.store.by_name("service", "web")
    assert service.spec.task.networks[0].target == harness.store.by_name("network", "back").id
    (reference,) = service.spec.task.container.secrets
    assert reference.secret_id == harness.store.by_name("secret", "key").id


def test_one_rejected_request_rejects_the_batch_and_is_named() -> None:
    harness = ControlHarness()
    steps = (CreateNetwork(NetworkSpec("back")), CreateService(SERVICE), KEY)
    with pytest.raises(Exception, match="malformed secret reference") as caught:
        harness.ask(Together(steps))
    assert caught.value.details == {"kind": "service", "name": "web"}
    assert harness.store.by_name("network", "back") is None

    harness.ask(CreateNetwork(NetworkSpec("back")))
    with pytest.raises(AlreadyExists) as taken:
        harness.ask(Together(steps[:1]))
    assert taken.value.details == {"kind": "network", "name": "back"}
    with pytest.raises(NotFound):
        harness.ask(Together((RemoveNetwork("gone"),)))


def test_payloads_beyond_an_entry_of_the_log_are_refused_at_once() -> None:
    whole = PAYLOADS_BYTES_MAX // 500_000 + 1
    steps = tuple(
        CreateSecret(SecretSpec(f"key{number}"), sealed(500_000)) for number in range(whole)
    )
    with pytest.raises(ResourceExhausted, match="bytes of secrets and configs"):
        ControlHarness().ask(Together(steps))


def test_batch_is_rejected_while_older_managers_remain() -> None:
    with pytest.raises(FailedPrecondition, match=r"Together\.steps is not known to all managers"):
        formats.check_within(Together((KEY,)), 1)
    formats.check_within(Together((KEY,)), formats.FORMAT)


@pytest.mark.parametrize(
    ("changes", "format"),
    [
        ({"task": TaskSpec(container=ContainerSpec("web", healthcheck=parse_ready("tcp:80")))}, 2),
        ({"labels": {"pyswarm.scheduling.priority": "1"}}, 2),
        ({"labels": {"pyswarm.max-unavailable": "1"}}, 4),
    ],
)
def test_settings_that_older_managers_ignore_are_rejected_in_a_batch(changes, format) -> None:
    spec = attrs.evolve(SERVICE, **changes)
    for step in (CreateService(spec), UpdateService("web", 1, spec)):
        with pytest.raises(FailedPrecondition) as alone:
            formats.check_within(step, format)
        with pytest.raises(FailedPrecondition) as in_batch:
            formats.check_within(Together((KEY, step)), format)
        assert in_batch.value.details == alone.value.details
        formats.check_within(Together((KEY, step)), format + 1)
        # A deployment may remove a setting that an older manager has accepted.
        formats.check_within(Together((KEY,), "shop", back=(step,)), format)


def test_admission_cannot_add_a_setting_that_older_managers_ignore() -> None:
    def add_budget(spec, request):
        return attrs.evolve(spec, labels={"pyswarm.max-unavailable": "1"})

    control = ControlHarness(format=4)
    control.admission = Admission((add_budget,))
    create = CreateService(ServiceSpec("web", task=TaskSpec(container=ContainerSpec("web"))))
    for request in (create, Together((create,))):
        with pytest.raises(FailedPrecondition, match="not known to all managers"):
            control.ask(request)
