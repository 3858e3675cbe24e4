"""The Go structs of request bodies, as tables from field to shape, in Docker's order.

Names and types are those of ``api/types`` (swarm, mount, container, network), because error
messages contain them. Fields of newer API versions are accepted at any version.
"""

from __future__ import annotations

from typing import Any

import attrs

from pyswarm._core.docker_api.bodies import (
    BOOL,
    BYTES,
    DURATION,
    FLOAT,
    INT,
    INT64,
    STRING,
    UINT32,
    UINT64,
    JsonType,
    List,
    Map,
    Struct,
    WrongType,
)


@attrs.frozen
class NamedType(JsonType):
    """A shape whose Go type has its own name: ``swarm.NodeRole`` is a string."""

    go_name: str
    shape: JsonType

    def convert(self, value: Any, where: str) -> Any:
        """Convert like the shape, with this type's name in errors."""
        try:
            return self.shape.convert(value, where)
        except WrongType:
            self.reject(value, where)

    def describe(self, value: Any) -> str:
        """Return the shape's name for the type of the value."""
        return self.shape.describe(value)


FLOAT32 = NamedType("float32", FLOAT)
FILE_MODE = NamedType("fs.FileMode", UINT32)
STRINGS = List(STRING)
STRING_MAP = Map(STRING)
ANNOTATIONS: dict[str, JsonType] = {"Name": STRING, "Labels": STRING_MAP}
DRIVER = Struct("swarm.Driver", Name=STRING, Options=STRING_MAP)


def _named_string(go_name: str) -> JsonType:
    """Return the shape of a string with a named Go type."""
    return NamedType(go_name, STRING)


# -- containers

MOUNT = Struct(
    "mount.Mount",
    Type=_named_string("mount.Type"),
    Source=STRING,
    Target=STRING,
    ReadOnly=BOOL,
    Consistency=_named_string("mount.Consistency"),
    BindOptions=Struct(
        "mount.BindOptions",
        Propagation=_named_string("mount.Propagation"),
        NonRecursive=BOOL,
        CreateMountpoint=BOOL,
        ReadOnlyNonRecursive=BOOL,
        ReadOnlyForceRecursive=BOOL,
    ),
    VolumeOptions=Struct(
        "mount.VolumeOptions",
        NoCopy=BOOL,
        Labels=STRING_MAP,
        Subpath=STRING,
        DriverConfig=Struct("mount.Driver", Name=STRING, Options=STRING_MAP),
    ),
    TmpfsOptions=Struct(
        "mount.TmpfsOptions", SizeBytes=INT64, Mode=FILE_MODE, Options=List(List(STRING))
    ),
    ImageOptions=Struct("mount.ImageOptions", Subpath=STRING),
    ClusterOptions=Struct("mount.ClusterOptions"),
)

HEALTHCHECK = Struct(
    "container.HealthConfig",
    Test=STRINGS,
    Interval=DURATION,
    Timeout=DURATION,
    StartPeriod=DURATION,
    StartInterval=DURATION,
    Retries=INT,
)

PRIVILEGES = Struct(
    "swarm.Privileges",
    CredentialSpec=Struct("swarm.CredentialSpec", Config=STRING, File=STRING, Registry=STRING),
    SELinuxContext=Struct(
        "swarm.SELinuxContext", Disable=BOOL, User=STRING, Role=STRING, Type=STRING, Level=STRING
    ),
    Seccomp=Struct("swarm.SeccompOpts", Mode=_named_string("swarm.SeccompMode"), Profile=BYTES),
    AppArmor=Struct("swarm.AppArmorOpts", Mode=_named_string("swarm.AppArmorMode")),
    NoNewPrivileges=BOOL,
)

_FILE = {"Name": STRING, "UID": STRING, "GID": STRING, "Mode": FILE_MODE}

SECRET_REFERENCE = Struct(
    "swarm.SecretReference",
    File=Struct("swarm.SecretReferenceFileTarget", _FILE),
    SecretID=STRING,
    SecretName=STRING,
)

CONFIG_REFERENCE = Struct(
    "swarm.ConfigReference",
    File=Struct("swarm.ConfigReferenceFileTarget", _FILE),
    Runtime=Struct("swarm.ConfigReferenceRuntimeTarget"),
    ConfigID=STRING,
    ConfigName=STRING,
)

CONTAINER_SPEC = Struct(
    "swarm.ContainerSpec",
    Image=STRING,
    Labels=STRING_MAP,
    Command=STRINGS,
    Args=STRINGS,
    Hostname=STRING,
    Env=STRINGS,
    Dir=STRING,
    User=STRING,
    Groups=STRINGS,
    Privileges=PRIVILEGES,
    Init=BOOL,
    StopSignal=STRING,
    TTY=BOOL,
    OpenStdin=BOOL,
    ReadOnly=BOOL,
    Mounts=List(MOUNT),
    StopGracePeriod=DURATION,
    Healthcheck=HEALTHCHECK,
    Hosts=STRINGS,
    DNSConfig=Struct("swarm.DNSConfig", Nameservers=STRINGS, Search=STRINGS, Options=STRINGS),
    Secrets=List(SECRET_REFERENCE, pointers=True),
    Configs=List(CONFIG_REFERENCE, pointers=True),
    Isolation=_named_string("container.Isolation"),
    Sysctls=STRING_MAP,
    CapabilityAdd=STRINGS,
    CapabilityDrop=STRINGS,
    Ulimits=List(Struct("units.Ulimit", Name=STRING, Hard=INT64, Soft=INT64), pointers=True),
    OomScoreAdj=INT64,
)

# -- tasks and services

_NAMED_RESOURCE = Struct("swarm.NamedGenericResource", Kind=STRING, Value=STRING)
_DISCRETE_RESOURCE = Struct("swarm.DiscreteGenericResource", Kind=STRING, Value=INT64)

RESOURCES = Struct(
    "swarm.ResourceRequirements",
    Limits=Struct("swarm.Limit", NanoCPUs=INT64, MemoryBytes=INT64, Pids=INT64),
    Reservations=Struct(
        "swarm.Resources",
        NanoCPUs=INT64,
        MemoryBytes=INT64,
        GenericResources=List(
            Struct(
                "swarm.GenericResource",
                NamedResourceSpec=_NAMED_RESOURCE,
                DiscreteResourceSpec=_DISCRETE_RESOURCE,
            )
        ),
    ),
    SwapBytes=INT64,
    MemorySwappiness=INT64,
)

PLACEMENT = Struct(
    "swarm.Placement",
    Constraints=STRINGS,
    Preferences=List(
        Struct(
            "swarm.PlacementPreference", Spread=Struct("swarm.SpreadOver", SpreadDescriptor=STRING)
        )
    ),
    MaxReplicas=UINT64,
    Platforms=List(Struct("swarm.Platform", Architecture=STRING, OS=STRING)),
)

NETWORK_ATTACHMENT = Struct(
    "swarm.NetworkAttachmentConfig", Target=STRING, Aliases=STRINGS, DriverOpts=STRING_MAP
)

PLUGIN_SPEC = Struct(
    "runtime.PluginSpec",
    name=STRING,
    remote=STRING,
    privileges=List(
        Struct("runtime.PluginPrivilege", name=STRING, description=STRING, value=STRINGS)
    ),
    disabled=BOOL,
    env=STRINGS,
)

TASK_SPEC = Struct(
    "swarm.TaskSpec",
    ContainerSpec=CONTAINER_SPEC,
    PluginSpec=PLUGIN_SPEC,
    NetworkAttachmentSpec=Struct("swarm.NetworkAttachmentSpec", ContainerID=STRING),
    Resources=RESOURCES,
    RestartPolicy=Struct(
        "swarm.RestartPolicy",
        Condition=_named_string("swarm.RestartPolicyCondition"),
        Delay=DURATION,
        MaxAttempts=UINT64,
        Window=DURATION,
    ),
    Placement=PLACEMENT,
    Networks=List(NETWORK_ATTACHMENT),
    LogDriver=DRIVER,
    ForceUpdate=UINT64,
    Runtime=_named_string("swarm.RuntimeType"),
)

UPDATE_CONFIG = Struct(
    "swarm.UpdateConfig",
    Parallelism=UINT64,
    Delay=DURATION,
    FailureAction=STRING,
    Monitor=DURATION,
    MaxFailureRatio=FLOAT32,
    Order=STRING,
)

ENDPOINT_SPEC = Struct(
    "swarm.EndpointSpec",
    Mode=_named_string("swarm.ResolutionMode"),
    Ports=List(
        Struct(
            "swarm.PortConfig",
            Name=STRING,
            Protocol=_named_string("swarm.PortConfigProtocol"),
            TargetPort=UINT32,
            PublishedPort=UINT32,
            PublishMode=_named_string("swarm.PortConfigPublishMode"),
        )
    ),
)

SERVICE_MODE = Struct(
    "swarm.ServiceMode",
    Replicated=Struct("swarm.ReplicatedService", Replicas=UINT64),
    Global=Struct("swarm.GlobalService"),
    ReplicatedJob=Struct("swarm.ReplicatedJob", MaxConcurrent=UINT64, TotalCompletions=UINT64),
    GlobalJob=Struct("swarm.GlobalJob"),
)

SERVICE_SPEC = Struct(
    "swarm.ServiceSpec",
    ANNOTATIONS,
    TaskTemplate=TASK_SPEC,
    Mode=SERVICE_MODE,
    UpdateConfig=UPDATE_CONFIG,
    RollbackConfig=UPDATE_CONFIG,
    Networks=List(NETWORK_ATTACHMENT),
    EndpointSpec=ENDPOINT_SPEC,
)

# -- nodes, secrets, configs

NODE_SPEC = Struct(
    "swarm.NodeSpec",
    ANNOTATIONS,
    Role=_named_string("swarm.NodeRole"),
    Availability=_named_string("swarm.NodeAvailability"),
)

SECRET_SPEC = Struct("swarm.SecretSpec", ANNOTATIONS, Data=BYTES, Driver=DRIVER, Templating=DRIVER)

CONFIG_SPEC = Struct("swarm.ConfigSpec", ANNOTATIONS, Data=BYTES, Templating=DRIVER)

# -- networks

NETWORK_CREATE = Struct(
    "types.NetworkCreateRequest",
    Name=STRING,
    CheckDuplicate=BOOL,
    Driver=STRING,
    Scope=STRING,
    EnableIPv4=BOOL,
    EnableIPv6=BOOL,
    IPAM=Struct(
        "network.IPAM",
        Driver=STRING,
        Options=STRING_MAP,
        Config=List(
            Struct(
                "network.IPAMConfig",
                Subnet=STRING,
                IPRange=STRING,
                Gateway=STRING,
                AuxiliaryAddresses=STRING_MAP,
            )
        ),
    ),
    Internal=BOOL,
    Attachable=BOOL,
    Ingress=BOOL,
    ConfigOnly=BOOL,
    ConfigFrom=Struct("network.ConfigReference", Network=STRING),
    Options=STRING_MAP,
    Labels=STRING_MAP,
)

NETWORK_CONNECT = Struct("types.NetworkConnect", Container=STRING, Force=BOOL)
