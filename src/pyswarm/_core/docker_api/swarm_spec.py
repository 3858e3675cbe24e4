"""Conversion of the swarm's settings from and to the API's JSON.

As in Docker, an update replaces the whole spec: a missing or zero value becomes the default.
"""

from typing import Any

import attrs

from pyswarm._core.docker_api.convert.parts import omitempty
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.rendering import nanoseconds
from pyswarm.model import CAConfig, ExternalCA, LogDriver, SwarmSpec
from pyswarm.model.keywords.spec_paths import with_values

PROTOCOLS = ("cfssl",)

_DEFAULT_SPEC = SwarmSpec()


def spec_from(body: dict[str, Any]) -> SwarmSpec:
    """Convert a decoded body to settings. Raises ``Refused`` if they are invalid."""
    driver = body.get("TaskDefaults", {}).get("LogDriver")
    log = LogDriver(driver.get("Name", ""), driver.get("Options", {})) if driver else None
    if body.get("Name") not in (None, "", _DEFAULT_SPEC.name):
        raise Refused(400, f'swarm spec must be named "{_DEFAULT_SPEC.name}"')
    numbers = {tuple(name.split(".")): value for name, value in given_settings(body).items()}
    spec = with_values(_DEFAULT_SPEC, numbers)
    return attrs.evolve(
        spec,
        labels=body.get("Labels", {}),
        ca=_ca(body.get("CAConfig", {}), spec.ca.node_cert_expiry),
        autolock=body.get("EncryptionConfig", {}).get("AutoLockManagers", False),
        default_log_driver=log,
    )


_NUMERIC_SETTINGS = {
    "task_history_retention_limit": ("Orchestration", "TaskHistoryRetentionLimit"),
    "heartbeat_period": ("Dispatcher", "HeartbeatPeriod"),
    "ca.node_cert_expiry": ("CAConfig", "NodeCertExpiry"),
    "raft.snapshot_interval": ("Raft", "SnapshotInterval"),
    "raft.keep_old_snapshots": ("Raft", "KeepOldSnapshots"),
    "raft.log_entries_for_slow_followers": ("Raft", "LogEntriesForSlowFollowers"),
    "raft.heartbeat_tick": ("Raft", "HeartbeatTick"),
    "raft.election_tick": ("Raft", "ElectionTick"),
}
_POINTERS = ("TaskHistoryRetentionLimit", "KeepOldSnapshots")  # for all others, zero means unset
_DURATIONS = ("HeartbeatPeriod", "NodeCertExpiry")


def given_settings(body: dict[str, Any]) -> dict[str, float]:
    """Return the numeric settings that a decoded body sets, by their names."""
    return {
        name: value / 1e9 if key in _DURATIONS else value
        for name, (part, key) in _NUMERIC_SETTINGS.items()
        if (value := body.get(part, {}).get(key)) or (value == 0 and key in _POINTERS)
    }


def _ca(body: dict[str, Any], node_cert_expiry: float) -> CAConfig:
    return CAConfig(
        node_cert_expiry=node_cert_expiry,
        external_cas=tuple(_external(external or {}) for external in body.get("ExternalCAs", ())),
        signing_ca_cert=body.get("SigningCACert", "").encode(),
        signing_ca_key=body.get("SigningCAKey", "").encode(),
        force_rotate=body.get("ForceRotate", 0),
    )


def _external(body: dict[str, Any]) -> ExternalCA:
    protocol = body.get("Protocol", "")
    if protocol.lower() not in PROTOCOLS:
        raise Refused(400, f'invalid protocol: "{protocol}"')
    return ExternalCA(
        url=body.get("URL", ""),
        protocol=protocol.lower(),
        options=body.get("Options", {}),
        ca_cert=body.get("CACert", "").encode(),
    )


def spec_json(spec: SwarmSpec) -> dict[str, Any]:
    """Convert settings to JSON, without a root certificate that an operator provided."""
    raft = spec.raft
    return {
        "Name": spec.name,
        "Labels": dict(spec.labels),
        "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history_retention_limit},
        "Raft": {
            "SnapshotInterval": raft.snapshot_interval,
            "KeepOldSnapshots": raft.keep_old_snapshots,
            "LogEntriesForSlowFollowers": raft.log_entries_for_slow_followers,
            "ElectionTick": raft.election_tick,
            "HeartbeatTick": raft.heartbeat_tick,
        },
        "Dispatcher": {"HeartbeatPeriod": round(spec.heartbeat_period * 1e9)},
        "CAConfig": _ca_json(spec.ca),
        "TaskDefaults": _defaults_json(spec.default_log_driver),
        "EncryptionConfig": {"AutoLockManagers": spec.autolock},
    }


def _ca_json(ca: CAConfig) -> dict[str, Any]:
    externals = [
        {
            "Protocol": external.protocol,
            "URL": external.url,
            **omitempty(Options=dict(external.options)),
            "CACert": external.ca_cert.decode("ascii", "replace"),
        }
        for external in ca.external_cas
    ]
    return {
        "NodeCertExpiry": nanoseconds(ca.node_cert_expiry),
        **omitempty(ExternalCAs=externals, ForceRotate=ca.force_rotate),
    }


def _defaults_json(driver: LogDriver | None) -> dict[str, Any]:
    if driver is None:
        return {}
    return {"LogDriver": {"Name": driver.name, **omitempty(Options=dict(driver.options))}}
