"""Reads a service's ``deploy`` section: the number of tasks, placement, resources, updates and
restarts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pyswarm.compose.entry import Entry
from pyswarm.compose.keys import Ignored, Key, Keys, concatenate, merge_by_name, section
from pyswarm.compose.values import (
    cpus,
    labels,
    name,
    one_of,
    ratio,
    seconds,
    size,
    texts,
    whole_number,
)
from pyswarm.model.resources import GenericResource
from pyswarm.model.rules.limits import CONSTRAINTS, LABELS, PREFERENCES
from pyswarm.model.specs import MODE_WORDS, Preference, RestartPolicy, UpdateConfig
from pyswarm.model.states import FailureAction, RestartCondition, UpdateOrder


def _preferences(entry: Entry) -> tuple[Preference, ...]:
    keys = {"spread": Key(name)}
    return tuple(Preference(item.fields(keys).get("spread", "")) for item in entry.entries())


def _generic(entry: Entry) -> tuple[GenericResource, ...]:
    spec = {"kind": name, "value": whole_number}
    resources = []
    for item in entry.entries():
        raw = item.fields({"discrete_resource_spec": lambda inner: inner.fields(spec)})
        raw = raw.get("discrete_resource_spec", {})
        if "kind" not in raw:
            raise item.refuse("'discrete_resource_spec: {kind: …, value: …}' is missing")
        resources.append(GenericResource(raw["kind"], raw.get("value", 0)))
    return tuple(resources)


def memory(entry: Entry) -> int:
    """Read an amount of memory, in bytes."""
    return size(entry)


LIMITS: Keys = {
    "cpus": Key(cpus),
    "memory": Key(memory),
}
RESOURCES: Keys = {
    "limits": section({**LIMITS, "pids": Key(whole_number)}),
    "reservations": section(
        {
            **LIMITS,
            "generic_resources": Key(_generic, concatenate),
            "devices": Ignored("reserve devices with generic_resources"),
        }
    ),
}
UPDATE_KEYS: Keys = {
    "parallelism": Key(whole_number),
    "delay": Key(seconds),
    "failure_action": Key(one_of(*map(str, FailureAction))),
    "monitor": Key(seconds),
    "max_failure_ratio": Key(ratio),
    "order": Key(one_of(*map(str, UpdateOrder))),
}
RESTART: Keys = {
    "condition": Key(one_of(*map(str, RestartCondition))),
    "delay": Key(seconds),
    "max_attempts": Key(whole_number),
    "window": Key(seconds),
}
DEPLOY: Keys = {
    "mode": Key(one_of(*MODE_WORDS.values())),
    "replicas": Key(whole_number),
    "labels": Key(labels, merge_by_name, limit=LABELS),
    "endpoint_mode": Key(one_of("vip", "dnsrr")),
    "resources": section(RESOURCES),
    "restart_policy": section(RESTART),
    "update_config": section(UPDATE_KEYS),
    "rollback_config": section(UPDATE_KEYS),
    "placement": section(
        {
            "constraints": Key(texts, concatenate, limit=CONSTRAINTS),
            "preferences": Key(_preferences, concatenate, limit=PREFERENCES),
            "max_replicas_per_node": Key(whole_number),
        }
    ),
}


def update_config(raw: Mapping[str, Any] | None) -> UpdateConfig | None:
    """Return the settings of an update or rollback."""
    return None if raw is None else UpdateConfig(**{**raw, "monitor": raw.get("monitor") or None})


def restart_policy(
    raw: Mapping[str, Any] | None, old: RestartPolicy | str | None
) -> RestartPolicy | None:
    """Return the restart policy; ``raw`` is ``deploy.restart_policy``, and ``old`` is the value of
    the service's ``restart`` key, which is the fallback."""
    if raw is not None:
        return RestartPolicy(**raw)
    return old if isinstance(old, RestartPolicy) else None


def options(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keywords of ``service_spec`` for everything in ``deploy`` except the labels and
    the restart policy."""
    resources, placement = raw.get("resources", {}), raw.get("placement", {})
    limits, reserved = resources.get("limits", {}), resources.get("reservations", {})
    keywords = {
        "mode": raw.get("mode"),
        "replicas": raw.get("replicas"),
        "endpoint_mode": raw.get("endpoint_mode", "vip"),
        "constraints": placement.get("constraints"),
        "preferences": placement.get("preferences"),
        "max_replicas_per_node": placement.get("max_replicas_per_node"),
        "limit_cpu": limits.get("cpus"),
        "limit_memory": limits.get("memory"),
        "limit_pids": limits.get("pids"),
        "reserve_cpu": reserved.get("cpus"),
        "reserve_memory": reserved.get("memory"),
        "generic": reserved.get("generic_resources"),
        "update": update_config(raw.get("update_config")),
        "rollback": update_config(raw.get("rollback_config")),
    }
    return {key: value for key, value in keywords.items() if value is not None}
