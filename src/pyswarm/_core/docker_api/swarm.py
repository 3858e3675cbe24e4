"""``/swarm``: create, join, leave, unlock, update and inspect the swarm."""

from typing import Any

from pyswarm._core.docker_api.bodies import BOOL, STRING, UINT32, List, Struct, decode
from pyswarm._core.docker_api.convert.nodes import show_tls
from pyswarm._core.docker_api.convert.parts import common_fields
from pyswarm._core.docker_api.convert.shapes import SWARM_SPEC
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import is_true, strict_bool, version_of
from pyswarm._core.docker_api.host_operations import (
    HostState,
    HostStatus,
    InitSwarm,
    JoinSwarm,
    LeaveSwarm,
    UnlockSwarm,
)
from pyswarm._core.docker_api.messages import EMPTY_OK, Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.operations import ChangeSwarm, Read, ShowHostStatus, ShowUnlockKey
from pyswarm._core.docker_api.rendering import json_response
from pyswarm._core.docker_api.swarm_spec import given_settings, spec_from, spec_json
from pyswarm.errors import AlreadyInSwarm, InvalidArgument
from pyswarm.model import Swarm, SwarmSpec
from pyswarm.model.rules.validate import validate_swarm_spec

DEFAULT_POOLS = ("10.0.0.0/8",)
SUBNET_SIZE = 24
ALL_INTERFACES = "0.0.0.0"
AVAILABILITIES = ("", "active", "pause", "drain")

INIT = Struct(
    "swarm.InitRequest",
    ListenAddr=STRING,
    AdvertiseAddr=STRING,
    DataPathAddr=STRING,
    DataPathPort=UINT32,
    ForceNewCluster=BOOL,
    Spec=SWARM_SPEC,
    AutoLockManagers=BOOL,
    Availability=STRING,
    DefaultAddrPool=List(STRING),
    SubnetSize=UINT32,
)
JOIN = Struct(
    "swarm.JoinRequest",
    ListenAddr=STRING,
    AdvertiseAddr=STRING,
    DataPathAddr=STRING,
    RemoteAddrs=List(STRING),
    JoinToken=STRING,
    Availability=STRING,
)
UNLOCK = Struct("swarm.UnlockRequest", UnlockKey=STRING)


# -- membership


def init(request: HttpRequest) -> Conversation:
    """Create a swarm; returns this node's id."""
    body = decode(request, INIT)
    if not body.get("ForceNewCluster"):
        yield from _check_not_in_swarm()
    listen = _listen_addr(body)
    pools = tuple(body.get("DefaultAddrPool", ()))
    size = body.get("SubnetSize", 0) or SUBNET_SIZE
    spec = body.get("Spec", {})
    if body.get("AutoLockManagers"):
        encryption = {**spec.get("EncryptionConfig", {}), "AutoLockManagers": True}
        spec = {**spec, "EncryptionConfig": encryption}
    settings = spec_from(spec)
    availability = _availability(body)
    _check_settings(settings)
    node_id = yield InitSwarm(
        listen_addr=listen,
        advertise_addr=body.get("AdvertiseAddr", ""),
        data_path_addr=body.get("DataPathAddr", ""),
        data_path_port=body.get("DataPathPort", 0),
        default_addr_pools=pools or DEFAULT_POOLS,
        subnet_size=size,
        force_new_cluster=body.get("ForceNewCluster", False),
        availability=availability,
        spec=settings,
        given=tuple(given_settings(spec)),
    )
    return json_response(node_id)


def _check_settings(spec: SwarmSpec) -> None:
    """Refuse invalid settings, with Docker's message; Docker creates the swarm before it checks."""
    try:
        validate_swarm_spec(spec)
    except InvalidArgument as error:
        text = f"rpc error: code = InvalidArgument desc = {error.message}"
        raise Refused(500, f"error updating cluster settings: {text}") from None


def _check_not_in_swarm() -> Any:
    """Raise ``AlreadyInSwarm`` if this host is in a swarm. Docker checks this first."""
    status: HostStatus = yield ShowHostStatus()
    if status.state is not HostState.INACTIVE:
        raise AlreadyInSwarm()


def _listen_addr(body: dict[str, Any]) -> str:
    """Parse the address to listen at; ``:2377`` means all addresses."""
    text: str = body.get("ListenAddr", "")
    if not text:
        raise Refused(400, 'invalid ListenAddr "": invalid empty address')
    return f"{ALL_INTERFACES}{text}" if text.startswith(":") else text


def _availability(body: dict[str, Any]) -> str:
    text: str = body.get("Availability", "")
    if text not in AVAILABILITIES:
        raise Refused(500, f'invalid Availability: "{text}"')
    return text or "active"


def join(request: HttpRequest) -> Conversation:
    """Join a swarm; the token decides the role."""
    body = decode(request, JOIN)
    yield from _check_not_in_swarm()
    listen = _listen_addr(body)
    remotes = tuple(address or "" for address in body.get("RemoteAddrs", ()))
    if not remotes:
        raise Refused(400, "at least 1 RemoteAddr is required to join")
    if "" in remotes:
        raise Refused(400, 'invalid remoteAddr "": invalid empty address')
    yield JoinSwarm(
        listen_addr=listen,
        remote_addrs=remotes,
        token=body.get("JoinToken", ""),
        advertise_addr=body.get("AdvertiseAddr", ""),
        data_path_addr=body.get("DataPathAddr", ""),
        availability=_availability(body),
    )
    return EMPTY_OK


def leave(request: HttpRequest) -> Conversation:
    """Leave the swarm; a manager needs ``force``."""
    yield LeaveSwarm(is_true(request.param("force")))
    return EMPTY_OK


def unlock(request: HttpRequest) -> Conversation:
    body = decode(request, UNLOCK)
    yield UnlockSwarm(body.get("UnlockKey", ""))
    return EMPTY_OK


# -- inspection


def inspect(request: HttpRequest) -> Conversation:
    """Describe the swarm, with its join tokens."""
    body = yield Read(lambda store, live: live.rendered.of(store.swarm, _with_tokens))
    return Response(200, body + b"\n")


def _with_tokens(swarm: Swarm) -> dict[str, Any]:
    root = swarm.root_ca
    tokens = {"Worker": root.worker_token, "Manager": root.manager_token}
    return {**swarm_json(swarm), "JoinTokens": tokens}


def swarm_json(swarm: Swarm) -> dict[str, Any]:
    """Return the swarm as ``info`` shows it, without tokens."""
    return {
        **common_fields(swarm),
        "Spec": spec_json(swarm.spec),
        "TLSInfo": show_tls(swarm.root_ca.tls),
        "RootRotationInProgress": swarm.root_ca.rotation is not None,
        "DefaultAddrPool": list(swarm.default_addr_pools),
        "SubnetSize": swarm.subnet_size,
        "DataPathPort": swarm.data_path_port,
    }


# -- changes


ROTATIONS = ("rotateWorkerToken", "rotateManagerToken", "rotateManagerUnlockKey")


def update(request: HttpRequest) -> Conversation:
    """Replace the settings, and rotate the tokens and keys that the query names."""
    body = decode(request, SWARM_SPEC)
    version = version_of(request, "swarm")
    worker, manager, key = (_rotation(request, name) for name in ROTATIONS)
    try:
        spec = spec_from(body)
    except Refused:
        yield Read(lambda *_: None)  # raises first if this node cannot manage the swarm
        raise
    yield ChangeSwarm(version, spec, worker, manager, key)
    return EMPTY_OK


def _rotation(request: HttpRequest, name: str) -> bool:
    text = request.param(name)
    value = strict_bool(text) if text else False
    if value is None:
        raise Refused(400, f"invalid value for {name}: {text}")
    return value


def unlock_key(request: HttpRequest) -> Conversation:
    """Return the unlock key; "" without autolock."""
    key = yield ShowUnlockKey()
    return json_response({"UnlockKey": key})


ROUTES: tuple[Route, ...] = (
    Route("GET", "/swarm", inspect),
    Route("POST", "/swarm/init", init),
    Route("POST", "/swarm/join", join),
    Route("POST", "/swarm/leave", leave),
    Route("POST", "/swarm/update", update),
    Route("GET", "/swarm/unlockkey", unlock_key),
    Route("POST", "/swarm/unlock", unlock),
)
