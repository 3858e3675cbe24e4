"""Converts the Engine API's JSON to objects of a swarm: the inverse of ``show_…``.

An engine does not report everything that a manager's store holds. Missing values that the swarm's
rules need are derived here, so that a Docker swarm can be explained and planned like a pyswarm
swarm: from which spec a task was made, its endpoint, when it may start. The other fields keep their
defaults.

Engines of other versions may send unknown fields, which are ignored, and may omit known ones.
"""

import base64
from collections.abc import Mapping
from datetime import datetime
from typing import Any

import attrs

from pyswarm._core.docker_api.bodies import Struct, WrongType
from pyswarm._core.docker_api.convert import shapes
from pyswarm._core.docker_api.convert.networks import network_spec_of
from pyswarm._core.docker_api.convert.nodes import node_spec_of
from pyswarm._core.docker_api.convert.parts import GoStruct, enum_member
from pyswarm._core.docker_api.convert.payloads import config_spec_of, secret_spec_of, unsealed
from pyswarm._core.docker_api.convert.services import endpoint_spec_of, port_of, service_spec_of
from pyswarm._core.docker_api.convert.tasks import amounts_of
from pyswarm._core.docker_api.rendering import ZERO_TIME
from pyswarm._core.docker_api.swarm_spec import spec_from as swarm_spec_of
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    Config,
    JobStatus,
    ManagerStatus,
    Membership,
    Network,
    Node,
    NodeDescription,
    NodeState,
    Platform,
    Plugin,
    Role,
    RootCAState,
    Secret,
    Service,
    Swarm,
    TLSInfo,
    UpdateState,
    UpdateStatus,
    VirtualIP,
)
from pyswarm.model.objects import VXLAN_OPTION, Endpoint

Json = Mapping[str, Any]

_ROLLING_BACK = (
    UpdateState.ROLLBACK_STARTED,
    UpdateState.ROLLBACK_PAUSED,
    UpdateState.ROLLBACK_COMPLETED,
)


def time_of(text: str | None) -> float:
    """Return the seconds since the epoch; 0.0 for Go's zero time and for None."""
    if not text or text == ZERO_TIME:
        return 0.0
    return datetime.fromisoformat(text).timestamp()


def decode_part(shape: Struct, data: Any) -> GoStruct:
    """Return a part of an answer in the form that converters of requests read.

    Raises ``InvalidArgument`` if the response is malformed.
    """
    try:
        return GoStruct(shape.convert(data or {}, ""))
    except WrongType as problem:
        raise InvalidArgument(f"invalid response from the engine: {problem}") from None


def _common_fields(data: Json) -> dict[str, Any]:
    """Return the fields that every object has."""
    return {
        "id": data["ID"],
        "version": version_of(data),
        "created_at": time_of(data.get("CreatedAt")),
        "updated_at": time_of(data.get("UpdatedAt")),
    }


def version_of(data: Json) -> int:
    """Return an object's version, which a change must name."""
    index: int = (data.get("Version") or {}).get("Index", 0)
    return index


# -- nodes


def node_of(data: Json) -> Node:
    """Convert a node. Only ``data["ManagerStatus"]`` says whether it leads and can be reached."""
    status, manager = data.get("Status") or {}, data.get("ManagerStatus")
    return Node(
        **_common_fields(data),
        spec=node_spec_of(decode_part(shapes.NODE_SPEC, data.get("Spec")), Membership.ACCEPTED),
        role=Role.WORKER if manager is None else Role.MANAGER,
        description=_description_of(data.get("Description") or {}),
        state=enum_member(NodeState, status.get("State") or "", NodeState.UNKNOWN),
        message=status.get("Message", ""),
        addr=status.get("Addr", ""),
        manager=None if manager is None else ManagerStatus(0, manager.get("Addr", "")),
    )


def _description_of(data: Json) -> NodeDescription:
    engine, resources = data.get("Engine") or {}, data.get("Resources") or {}
    platform, tls = data.get("Platform") or {}, data.get("TLSInfo") or {}
    offered = decode_part(shapes.RESOURCES, {"Reservations": resources}).struct("Reservations")
    return NodeDescription(
        hostname=data.get("Hostname", ""),
        platform=Platform(platform.get("OS", ""), platform.get("Architecture", "")),
        resources=amounts_of(offered),
        engine_version=engine.get("EngineVersion", ""),
        engine_labels=engine.get("Labels") or {},
        plugins=tuple(
            Plugin(plugin["Type"], plugin["Name"]) for plugin in engine.get("Plugins") or ()
        ),
        tls=tls_of(tls) if tls else None,
    )


def tls_of(data: Json) -> TLSInfo:
    """Return the trusted root certificate and the issuer."""
    return TLSInfo(
        data.get("TrustRoot", "").encode(),
        base64.b64decode(data.get("CertIssuerSubject") or ""),
        base64.b64decode(data.get("CertIssuerPublicKey") or ""),
    )


# -- networks, secrets, configs, the swarm


def network_of(data: Json) -> Network:
    """Convert a network from a list or an inspection."""
    ipam = data.get("IPAM") or {}
    spec = network_spec_of(decode_part(shapes.NETWORK_CREATE, data))
    options = dict(spec.driver_options)
    state = {VXLAN_OPTION: options.pop(VXLAN_OPTION)} if VXLAN_OPTION in options else {}
    return Network(
        id=data["Id"],
        spec=attrs.evolve(spec, driver_options=options),
        created_at=time_of(data.get("Created")),
        updated_at=time_of(data.get("Created")),
        ipam=spec.ipam.configs if ipam.get("Config") else (),
        driver_state=state,
    )


def secret_of(data: Json) -> Secret:
    """Convert a secret, without its payload, which no engine reveals."""
    return Secret(
        **_common_fields(data),
        spec=secret_spec_of(decode_part(shapes.SECRET_SPEC, data.get("Spec"))),
    )


def config_of(data: Json) -> Config:
    """Convert a config with its payload, which is not a secret."""
    spec = decode_part(shapes.CONFIG_SPEC, data.get("Spec"))
    return Config(
        **_common_fields(data), spec=config_spec_of(spec), payload=unsealed(spec.data("Data"))
    )


def swarm_of(data: Json) -> Swarm:
    """Convert the swarm's own object, with its join tokens if the answer has them."""
    tls, tokens = tls_of(data.get("TLSInfo") or {}), data.get("JoinTokens") or {}
    return Swarm(
        **_common_fields(data),
        spec=swarm_spec_of(shapes.SWARM_SPEC.convert(data.get("Spec") or {}, "")),
        root_ca=RootCAState(
            cert=tls.trust_root,
            worker_token=tokens.get("Worker", ""),
            manager_token=tokens.get("Manager", ""),
            issuer_subject=tls.issuer_subject,
            issuer_public_key=tls.issuer_public_key,
        ),
        default_addr_pools=tuple(data.get("DefaultAddrPool") or ("10.0.0.0/8",)),
        subnet_size=data.get("SubnetSize") or 24,
        data_path_port=data.get("DataPathPort") or 4789,
    )


# -- services


def service_of(data: Json, before: Service | None = None) -> Service:
    """Convert a service. ``before`` is the service as it was last read: an unchanged spec keeps its
    version, and a spec that a rollback restored gets its former version back."""
    spec = service_spec_of(decode_part(shapes.SERVICE_SPEC, data.get("Spec")))
    previous = data.get("PreviousSpec")
    service = Service(
        **_common_fields(data),
        spec=spec,
        previous_spec=None
        if previous is None
        else service_spec_of(decode_part(shapes.SERVICE_SPEC, previous)),
        endpoint=_endpoint_of(data.get("Endpoint") or {}),
        update_status=_update_status_of(data.get("UpdateStatus")),
        job_status=_job_status_of(data.get("JobStatus")),
    )
    spec_version, previous_version = _spec_versions(service, before)
    return attrs.evolve(
        service,
        spec_version=spec_version,
        previous_spec_version=previous_version if previous is not None else 0,
        spec_written=spec_version,
    )


def _spec_versions(service: Service, before: Service | None) -> tuple[int, int]:
    """Return the versions of the current and the previous spec, which an engine does not report."""
    if before is None:
        return service.version, max(service.version - 1, 0)
    if before.spec == service.spec:
        return before.spec_version, before.previous_spec_version
    status = service.update_status
    if (
        status is not None
        and status.state in _ROLLING_BACK
        and before.previous_spec == service.spec
    ):
        return before.previous_spec_version, before.spec_version
    return service.version, before.spec_version


def _endpoint_of(data: Json) -> Endpoint | None:
    spec = data.get("Spec") or {}
    endpoint = decode_part(shapes.ENDPOINT_SPEC, {"Ports": data.get("Ports")})
    vips = data.get("VirtualIPs") or ()
    if not spec and not vips:
        return None
    return Endpoint(
        spec=endpoint_spec_of(decode_part(shapes.ENDPOINT_SPEC, spec)),
        ports=endpoint.converted("Ports", port_of),
        virtual_ips=tuple(VirtualIP(vip["NetworkID"], vip.get("Addr", "")) for vip in vips),
    )


def _update_status_of(data: Json | None) -> UpdateStatus | None:
    if not data or not data.get("State"):
        return None
    return UpdateStatus(
        state=enum_member(UpdateState, data["State"], UpdateState.UPDATING),
        message=data.get("Message", ""),
        started_at=time_of(data.get("StartedAt")),
        completed_at=time_of(data.get("CompletedAt")),
    )


def _job_status_of(data: Json | None) -> JobStatus | None:
    if data is None:
        return None
    iteration = (data.get("JobIteration") or {}).get("Index", 0)
    return JobStatus(iteration, time_of(data.get("LastExecution")))
