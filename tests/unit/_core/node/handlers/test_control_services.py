"""Invalid requests about services are rejected with Docker's messages."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    SwarmError,
    Unimplemented,
    shown,
)
from pyswarm.model import (
    AttachmentSpec,
    ConfigReference,
    ConfigSpec,
    ContainerSpec,
    CredentialSpec,
    Endpoint,
    EndpointMode,
    EndpointSpec,
    GenericSpec,
    Global,
    GlobalJob,
    Healthcheck,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    PortConfig,
    Protocol,
    PublishMode,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    Task,
    TaskSpec,
    UpdateConfig,
    UpdateState,
    UpdateStatus,
    service_spec,
)
from pyswarm.model.requests import (
    CreateConfig,
    CreateNetwork,
    CreateSecret,
    CreateService,
    RemoveNetwork,
    RemoveService,
    RemoveTask,
    RollBackService,
    UpdateService,
)
from pyswarm.model.resources import Limits
from support.control_harness import ControlHarness, sealed

IMAGE = ContainerSpec(image="nginx")


def web(**changes: Any) -> ServiceSpec:
    return attrs.evolve(ServiceSpec(name="web", task=TaskSpec(container=IMAGE)), **changes)


def task(**changes: Any) -> ServiceSpec:
    return web(task=attrs.evolve(TaskSpec(container=IMAGE), **changes))


def container(**changes: Any) -> ServiceSpec:
    return task(container=attrs.evolve(IMAGE, **changes))


def reserved(**changes: Any) -> ServiceSpec:
    return task(resources=ResourceRequirements(reservations=Resources(**changes)))


def ports(*ports: PortConfig, mode: EndpointMode = EndpointMode.VIP) -> ServiceSpec:
    return web(endpoint=EndpointSpec(mode=mode, ports=ports))


NAME_RULE = (
    "use at most 63 ASCII letters, digits, '-' and '_', and begin and end with a letter or digit"
)
NOT_DNS = "name must be valid as a DNS name component: {!r} cannot name a service; " + NAME_RULE

REFUSED: dict[str, tuple[ServiceSpec, type[SwarmError], str]] = {
    "no name": (web(name=""), InvalidArgument, "meta: name must be provided"),
    "bad name": (web(name="we b"), InvalidArgument, NOT_DNS.format("we b")),
    "name ends badly": (web(name="web-"), InvalidArgument, NOT_DNS.format("web-")),
    "long name": (
        web(name="w" * 64),
        InvalidArgument,
        f"name must be 63 characters or fewer: {shown('w' * 64)} cannot name a service; "
        + NAME_RULE,
    ),
    "little cpu": (
        reserved(nano_cpus=999_999),
        InvalidArgument,
        "invalid cpu value 0.000999999: Must be at least 0.001",
    ),
    "little memory": (
        reserved(memory_bytes=4 * 1024 * 1024 - 1),
        InvalidArgument,
        "invalid memory value 4194303: Must be at least 4MiB",
    ),
    "little limit": (
        task(resources=ResourceRequirements(limits=Limits(memory_bytes=1))),
        InvalidArgument,
        "invalid memory value 1: Must be at least 4MiB",
    ),
    "restart delay": (
        task(restart=RestartPolicy(delay=-1.0)),
        InvalidArgument,
        "TaskSpec: restart-delay cannot be negative",
    ),
    "restart window": (
        task(restart=RestartPolicy(window=-1.0)),
        InvalidArgument,
        "TaskSpec: restart-window cannot be negative",
    ),
    "no runtime": (task(container=None), InvalidArgument, "TaskSpec: missing runtime"),
    "attachment": (
        task(container=None, attachment=AttachmentSpec(container_id="c")),
        Unimplemented,
        "RuntimeSpec: unimplemented runtime in service spec",
    ),
    "no image": (
        container(image=""),
        InvalidArgument,
        "ContainerSpec: image reference must be provided",
    ),
    "bad image": (
        container(image="no!image"),
        InvalidArgument,
        'ContainerSpec: "no!image" is not a valid repository/tag',
    ),
    "mounts": (
        container(mounts=(Mount("/data", "a"), Mount("/data", "b"))),
        InvalidArgument,
        "ContainerSpec: duplicate mount point: /data",
    ),
    "health interval": (
        container(healthcheck=Healthcheck(interval=0.0005)),
        InvalidArgument,
        "ContainerSpec: Interval in HealthConfig cannot be less than 1ms",
    ),
    "health retries": (
        container(healthcheck=Healthcheck(retries=-1)),
        InvalidArgument,
        "ContainerSpec: Retries in HealthConfig cannot be negative",
    ),
    "generic name": (
        task(container=None, generic=GenericSpec("ab")),
        InvalidArgument,
        'Generic runtime: Invalid name "ab"',
    ),
    "generic reserved": (
        task(container=None, generic=GenericSpec("container")),
        InvalidArgument,
        "Generic runtime: container is a reserved name",
    ),
    "job with update": (
        web(mode=ReplicatedJob(1, 1), update=UpdateConfig()),
        InvalidArgument,
        "Jobs may not have an update config",
    ),
    "update delay": (
        web(update=UpdateConfig(delay=-1.0)),
        InvalidArgument,
        "TaskSpec: update-delay cannot be negative",
    ),
    "update monitor": (
        web(update=UpdateConfig(monitor=-1.0)),
        InvalidArgument,
        "TaskSpec: update-monitor cannot be negative",
    ),
    "update ratio": (
        web(update=UpdateConfig(max_failure_ratio=1.5)),
        InvalidArgument,
        "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1",
    ),
    "dnsrr with ingress": (
        ports(PortConfig(80, 8080), mode=EndpointMode.DNSRR),
        InvalidArgument,
        "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
    ),
    "port twice": (
        ports(PortConfig(80, 8080), PortConfig(81, 8080, publish_mode=PublishMode.HOST)),
        InvalidArgument,
        "EndpointSpec: duplicate published ports provided",
    ),
    "unknown network": (
        task(networks=(NetworkAttachmentConfig("nowhere"),)),
        NotFound,
        "network nowhere not found",
    ),
    "ingress by name": (
        task(networks=(NetworkAttachmentConfig("ingress"),)),
        InvalidArgument,
        'Service cannot be explicitly attached to the ingress network "ingress"',
    ),
    "secret without id": (
        container(secrets=(SecretReference("", "s", "s"),)),
        InvalidArgument,
        "malformed secret reference",
    ),
    "unknown secret": (
        container(secrets=(SecretReference("x", "one", "one"),)),
        InvalidArgument,
        "secret not found: one",
    ),
    "unknown secrets": (
        container(secrets=(SecretReference("x", "one", "a"), SecretReference("y", "two", "b"))),
        InvalidArgument,
        "secrets not found: one, two",
    ),
    "unknown config": (
        container(configs=(ConfigReference("x", "one", "/one"),)),
        InvalidArgument,
        "config not found: one",
    ),
    "one target": (
        container(secrets=(SecretReference("x", "one", "a"), SecretReference("y", "two", "a"))),
        InvalidArgument,
        "secret references 'one' and 'two' have a conflicting target: 'a'",
    ),
}


@pytest.mark.parametrize("case", REFUSED)
def test_invalid_create_is_rejected_without_changing_the_store(case: str) -> None:
    spec, error, text = REFUSED[case]
    harness = ControlHarness()
    before = harness.store.digest()
    with pytest.raises(SwarmError) as caught:
        harness.ask(CreateService(spec))
    assert str(caught.value) == text
    assert type(caught.value) is error
    assert harness.store.digest() == before


@pytest.mark.parametrize("case", REFUSED)
def test_update_is_refused_for_the_same_reasons(case: str) -> None:
    spec, _, text = REFUSED[case]
    harness = ControlHarness()
    service = harness.ask(CreateService(web()))
    with pytest.raises(SwarmError) as caught:
        harness.ask(UpdateService(service.id, service.version, spec))
    assert str(caught.value) == text
    assert harness.store.service(service.id) == service


def test_malformed_constraint_is_rejected() -> None:
    with pytest.raises(SwarmError) as caught:
        ControlHarness().ask(
            CreateService(service_spec("web", image="web", constraints=["node.role"]))
        )
    assert "node.role" in str(caught.value) or "constraint" in str(caught.value)


def test_credentials_need_their_config() -> None:
    from pyswarm.model import Privileges

    privileges = Privileges(credential_spec=CredentialSpec(config="cfg"))
    with pytest.raises(InvalidArgument) as caught:
        ControlHarness().ask(CreateService(container(privileges=privileges)))
    assert str(caught.value) == (
        "CredentialSpec references config 'cfg', but that config isn't in "
        "config references with RuntimeTarget"
    )


@pytest.mark.parametrize("name", ["web", "WEB"])
def test_names_are_unique_whatever_their_case(name: str) -> None:
    harness = ControlHarness()
    harness.ask(CreateService(web()))
    with pytest.raises(AlreadyExists) as caught:
        harness.ask(CreateService(web(name=name)))
    assert str(caught.value) == (
        f"name conflicts with an existing object: service {name} already exists"
    )


def test_update_cannot_change_the_name_or_mode() -> None:
    harness = ControlHarness()
    service = harness.ask(CreateService(web()))

    def refused(spec: ServiceSpec) -> SwarmError:
        with pytest.raises(SwarmError) as caught:
            harness.ask(UpdateService(service.id, service.version, spec))
        return caught.value

    for mode in (Global(), GlobalJob(), ReplicatedJob(1, 1)):
        error = refused(web(mode=mode))
        assert isinstance(error, Unimplemented)
        assert str(error) == "service mode change is not allowed"
    error = refused(web(name="other"))
    assert isinstance(error, Unimplemented)
    assert str(error) == "renaming services is not supported"


def test_update_with_a_stale_version_is_rejected() -> None:
    harness = ControlHarness()
    service = harness.ask(CreateService(web()))
    changed = harness.ask(UpdateService(service.id, service.version, web(mode=Replicated(2))))
    assert changed.version == changed.spec_version > service.version
    assert (changed.previous_spec, changed.previous_spec_version) == (service.spec, service.version)
    for body in (
        UpdateService(service.id, service.version, web(mode=Replicated(3))),
        RollBackService(service.id, service.version),
    ):
        with pytest.raises(OutOfSequence, match=r"^update out of sequence$"):
            harness.ask(body)


def test_orchestrator_writes_do_not_make_an_update_out_of_sequence() -> None:
    harness = ControlHarness()
    seen = harness.ask(CreateService(web()))
    status = UpdateStatus(UpdateState.UPDATING, "update in progress", 1.0)
    moved = harness.put(attrs.evolve(seen, endpoint=Endpoint(), update_status=status))
    assert moved.version > seen.version
    changed = harness.ask(UpdateService(seen.id, seen.version, web(mode=Replicated(2))))
    assert (changed.endpoint, changed.previous_spec) == (Endpoint(), seen.spec)
    harness.put(attrs.evolve(changed, update_status=status))
    for version in (seen.version, moved.version, moved.version + 100):
        with pytest.raises(OutOfSequence):  # it would overwrite another writer's spec
            harness.ask(UpdateService(seen.id, version, web(mode=Replicated(3))))
    back = harness.ask(RollBackService(seen.id, changed.version))
    assert back.spec == seen.spec
    for version in (seen.version, changed.version):
        with pytest.raises(OutOfSequence):  # the spec is equal again, but has changed in between
            harness.ask(UpdateService(seen.id, version, web(mode=Replicated(3))))
    harness.put(attrs.evolve(back, update_status=status))
    harness.ask(UpdateService(seen.id, back.version, web(mode=Replicated(3))))


def test_rollback_swaps_the_current_and_previous_spec() -> None:
    harness = ControlHarness()
    service = harness.ask(CreateService(web()))
    with pytest.raises(FailedPrecondition) as caught:
        harness.ask(RollBackService(service.id, service.version))
    assert str(caught.value) == f"service {service.id} does not have a previous spec"
    changed = harness.ask(UpdateService(service.id, service.version, web(mode=Replicated(2))))
    back = harness.ask(RollBackService(service.id, changed.version))
    assert back.spec == service.spec
    assert back.previous_spec == changed.spec
    assert back.update_status.state is UpdateState.ROLLBACK_STARTED
    assert back.update_status.message == "manually requested rollback"


def test_rolling_back_the_work_of_a_job_runs_it_anew() -> None:
    harness = ControlHarness()
    first = harness.ask(CreateService(web(mode=ReplicatedJob(2))))
    changed = harness.ask(UpdateService(first.id, first.version, web(mode=ReplicatedJob(2, 0))))
    back = harness.ask(RollBackService(first.id, changed.version))
    assert (back.spec, back.previous_spec) == (first.spec, changed.spec)
    assert (back.job_status.iteration, back.job_status.last_execution) == (2, back.updated_at)
    assert back.update_status is None


def test_rollback_to_a_port_now_in_use_is_rejected() -> None:
    harness = ControlHarness()
    first = harness.ask(CreateService(ports(PortConfig(80, 8080))))
    moved = harness.ask(UpdateService(first.id, first.version, web()))
    taker = attrs.evolve(ports(PortConfig(80, 8080)), name="taker")
    other = harness.ask(CreateService(taker))
    with pytest.raises(InvalidArgument) as caught:
        harness.ask(RollBackService(first.id, moved.version))
    assert str(caught.value) == (
        f"port '8080' is already in use by service 'taker' ({other.id}) as an ingress port"
    )
    assert harness.store.service(first.id) == moved


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (UpdateService("nope", 1, web()), "service nope not found"),
        (RemoveService("nope"), "service nope not found"),
        (RemoveTask("nope"), "task nope not found"),
    ],
)
def test_missing_objects_raise_not_found(body: Any, text: str) -> None:
    with pytest.raises(NotFound) as caught:
        ControlHarness().ask(body)
    assert str(caught.value) == text


def test_task_can_be_removed() -> None:
    harness = ControlHarness()
    harness.put(Task(id="t", spec=TaskSpec(container=IMAGE), service_id="s", slot=1))
    harness.ask(RemoveTask("t"))
    assert harness.store.task("t") is None


def test_a_published_port_needs_the_ingress_network() -> None:
    harness = ControlHarness()
    harness.ask(RemoveNetwork(harness.store.by_name("network", "ingress").id))
    with pytest.raises(FailedPrecondition) as caught:
        harness.ask(CreateService(ports(PortConfig(80, 8080))))
    assert str(caught.value) == ("service needs ingress network, but no ingress network is present")
    harness.ask(CreateService(ports(PortConfig(80, 8080, publish_mode=PublishMode.HOST))))


INGRESS, HOST = PublishMode.INGRESS, PublishMode.HOST


@pytest.mark.parametrize(
    ("first", "second", "how"),
    [
        (INGRESS, INGRESS, "as an ingress port"),
        (INGRESS, HOST, "as an ingress port"),
        (HOST, INGRESS, "as a host-published port"),
        (HOST, HOST, None),
    ],
)
def test_port_conflicts_name_the_holder(first: PublishMode, second: PublishMode, how: str) -> None:
    harness = ControlHarness()
    holder = harness.ask(CreateService(ports(PortConfig(80, 8080, publish_mode=first))))
    other = attrs.evolve(ports(PortConfig(80, 8080, publish_mode=second)), name="other")
    if how is None:
        harness.ask(CreateService(other))
        return
    with pytest.raises(InvalidArgument) as caught:
        harness.ask(CreateService(other))
    assert (
        str(caught.value) == f"port '8080' is already in use by service 'web' ({holder.id}) {how}"
    )
    udp = PortConfig(80, 8080, protocol=Protocol.UDP, publish_mode=second)
    harness.ask(CreateService(attrs.evolve(ports(udp), name="udp")))


def test_a_port_conflict_is_found_in_an_update_too() -> None:
    harness = ControlHarness()
    harness.ask(CreateService(ports(PortConfig(80, 8080))))
    other = harness.ask(CreateService(web(name="other")))
    taken = attrs.evolve(ports(PortConfig(80, 8080)), name="other")
    with pytest.raises(InvalidArgument, match="port '8080' is already in use"):
        harness.ask(UpdateService(other.id, other.version, taken))


def test_networks_may_be_named_and_are_remembered_by_id() -> None:
    harness = ControlHarness()
    network = harness.ask(CreateNetwork(NetworkSpec(name="net1")))
    made = harness.ask(CreateService(task(networks=(NetworkAttachmentConfig("net1"),))))
    assert [one.target for one in made.spec.task.networks] == [network.id]
    assert [one.id for one in harness.store.services_using("network", network.id)] == [made.id]


def test_files_that_exist_are_accepted() -> None:
    harness = ControlHarness()
    secret = harness.ask(CreateSecret(SecretSpec(name="key"), sealed()))
    config = harness.ask(CreateConfig(ConfigSpec(name="conf"), sealed()))
    spec = container(
        secrets=(SecretReference(secret.id, "key", "key"),),
        configs=(ConfigReference(config.id, "conf", "/conf"),),
    )
    made = harness.ask(CreateService(spec))
    assert [one.id for one in harness.store.services_using("secret", secret.id)] == [made.id]
    wrong = attrs.evolve(
        container(secrets=(SecretReference(secret.id, "other", "key"),)), name="wrong"
    )
    with pytest.raises(InvalidArgument, match=r"^secret not found: other$"):
        harness.ask(CreateService(wrong))


def test_a_label_starts_no_run_of_a_job() -> None:
    harness = ControlHarness()
    job = harness.ask(CreateService(web(mode=ReplicatedJob(1, 1))))
    assert job.job_status.iteration == 0
    again = harness.ask(
        UpdateService(job.id, job.version, attrs.evolve(job.spec, labels={"again": "1"}))
    )
    assert again.job_status == job.job_status
