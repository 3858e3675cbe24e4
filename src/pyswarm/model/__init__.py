"""The data model: specs that users write, and objects in the store.

Specs and objects are imported at once. Most functions are imported on first use, so that a program
that only uses the scheduler or the address pool starts quickly.

The main modules, by subject:

- Stored and sent values: ``specs``, ``container``, ``objects``, ``states``, ``requests``,
  ``session``, ``resources``.
- From keywords to specs: ``build``, ``change``, ``keyword_rules``, ``list_options``, ``parse``,
  ``validate``, ``limits``.
- Settings that Docker lacks: ``label_settings``, ``policies``, ``budgets``, ``schedule``,
  ``probes``, ``grants``.
- An application's classes: ``kinds``, ``object_codec``, ``converters``, ``type_tags``,
  ``unknown_fields``, ``round_trip``.
- Encodings and speed: ``wire``, ``dictform``, ``saved``, ``formats``, ``value``, ``replace``,
  ``codegen``.
"""

# ruff: noqa: I001 (one name per line would take three hundred lines)
# fmt: off
from typing import TYPE_CHECKING

from pyswarm._base.exports import export_classes, on_first_use
from pyswarm.model.labels import FrozenDict, Labels
from pyswarm.model.objects import (CSINode, Certificate, Config, Endpoint, Extension, Failure,
    FailedStart,
    JobStatus, JudgedSpec, KeptRoom, Lock, ManagerStatus, Network, NetworkAttachment, Node,
    Demotion, NodeDescription, Plugin, Predecessors, RolledBackSpec,
    RequestRecord, Resource, RevokedCertificate, RootCAState, RootRotation, Sealed, SealingKey,
    Secret, Service, SpecHistory, StoreObject, Swarm, TLSInfo, Tally, Task, TaskStatus,
    UpdateStatus, VirtualIP, Volume, VolumePublishStatus)
from pyswarm.model.replace import replace
from pyswarm.model.resources import (GenericResource, Limits, NANO, Platform, ResourceRequirements,
    Resources)
from pyswarm.model.encoding.serializable import Json, Serializable
from pyswarm.model.specs import (AttachmentSpec, BindOptions, CAConfig, ConfigReference,
    ConfigSpec, ContainerSpec, CredentialSpec, DNSConfig, Driver, EndpointSpec, ExtensionSpec,
    ExternalCA, GenericSpec, Global, GlobalJob, Grants, Healthcheck, IPAMConfig, IPAMOptions,
    LogDriver, Mount,
    NetworkAttachmentConfig, NetworkSpec, NodeSpec, Placement, PortConfig, Preference,
    Privileges, RaftSettings, Replicated, ReplicatedJob, ResourceReference, ResourceSpec,
    RestartPolicy, SELinuxContext, SecretReference, SecretSpec, ServiceMode, ServiceSpec,
    SwarmSpec, TaskSpec, TmpfsOptions, Ulimit, UpdateConfig, VolumeAccessMode, VolumeOptions,
    VolumeSpec)
from pyswarm.model.states import (Availability, EndCause, EndpointMode, FailureAction,
    Membership, MountType, NodeState, Protocol, PublishMode, Reachability, RestartCondition, Role,
    SpecVerdict, TaskOrigin, TaskState, UpdateOrder, UpdateState)

if TYPE_CHECKING:
    from pyswarm.model.keywords.build import HandleOf, ServiceOptions, service_spec
    from pyswarm.model.keywords.change import ServiceChanges
    from pyswarm.model.encoding.dictform import from_dict, to_dict
    from pyswarm.model.identity import Identity
    from pyswarm.model.images import ImageReference
    from pyswarm.model.parse import parse_bytes, parse_duration, parse_ports
    from pyswarm.model.rules.validate import validate_name, validate_service_spec
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.model.keywords.build": "HandleOf ServiceOptions service_spec",
            "pyswarm.model.keywords.change": "ServiceChanges",
            "pyswarm.model.encoding.dictform": "from_dict to_dict",
            "pyswarm.model.identity": "Identity",
            "pyswarm.model.images": "ImageReference",
            "pyswarm.model.parse": "parse_bytes parse_duration parse_ports",
            "pyswarm.model.rules.validate": "validate_name validate_service_spec",
        },
    )

__all__ = [
    "NANO", "AttachmentSpec", "Availability", "BindOptions", "CAConfig", "CSINode", "Certificate",
    "Config", "ConfigReference", "ConfigSpec", "ContainerSpec", "CredentialSpec", "DNSConfig",
    "Driver", "Endpoint", "EndpointMode", "EndpointSpec", "Extension", "ExtensionSpec",
    "ExternalCA", "Failure", "FailureAction", "FailedStart", "FrozenDict", "GenericResource",
    "GenericSpec", "Global", "GlobalJob", "Grants", "HandleOf", "Healthcheck", "IPAMConfig",
    "IPAMOptions", "Identity", "ImageReference", "JobStatus", "Json", "KeptRoom", "Labels",
    "Limits", "Lock", "LogDriver", "Predecessors", "RolledBackSpec", "Demotion", "JudgedSpec",
    "ManagerStatus", "Membership", "Mount", "MountType", "Network", "NetworkAttachment",
    "NetworkAttachmentConfig", "NetworkSpec", "Node", "NodeDescription", "NodeSpec", "NodeState",
    "Placement", "Platform", "Plugin", "PortConfig", "Preference", "Privileges", "Protocol",
    "PublishMode", "RaftSettings", "Reachability", "Replicated", "ReplicatedJob", "RequestRecord",
    "Resource", "ResourceReference", "ResourceRequirements", "ResourceSpec", "Resources",
    "RestartCondition", "RestartPolicy", "RevokedCertificate", "Role", "RootCAState",
    "RootRotation", "SELinuxContext", "Sealed", "SealingKey", "Secret", "SecretReference",
    "SecretSpec", "Serializable", "Service", "ServiceChanges", "ServiceMode", "ServiceOptions",
    "ServiceSpec", "SpecHistory", "SpecVerdict", "StoreObject", "Swarm", "SwarmSpec", "TLSInfo",
    "Task", "TaskOrigin", "TaskSpec", "TaskState", "TaskStatus", "TmpfsOptions", "Ulimit",
    "UpdateConfig", "UpdateOrder", "UpdateState", "UpdateStatus", "VirtualIP", "Volume",
    "VolumeAccessMode", "VolumeOptions", "VolumePublishStatus", "VolumeSpec", "from_dict",
    "parse_bytes", "parse_duration", "parse_ports", "replace", "service_spec", "to_dict",
    "validate_name", "validate_service_spec", "EndCause", "Tally",
]

export_classes(globals())
