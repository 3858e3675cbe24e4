"""The spec of a plug-in service, which installs one of Docker's managed plug-ins on each node.

It is stored as in Docker: a generic runtime, whose payload is the Engine API's ``PluginSpec``.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.images import is_image_reference
from pyswarm.model.specs import GenericSpec

PLUGIN = "plugin"
PLUGIN_PAYLOAD = "types.docker.com/RuntimePlugin"
PLUGIN_SERVICES_LABEL = "pyswarm.plugin-services"  # the engine label of a node that has opted in

_FIELDS = {"name": str, "remote": str, "privileges": list, "disabled": bool, "env": list}
_PRIVILEGE_FIELDS = {"name": str, "description": str, "value": list}


def plugin_runtime(plugin: Mapping[str, object]) -> GenericSpec:
    """Return the runtime for the keyword ``plugin``. Raises ``InvalidArgument``."""
    payload = json.dumps(checked_plugin(plugin), separators=(",", ":"))
    return GenericSpec(PLUGIN, PLUGIN_PAYLOAD, payload.encode())


def checked_plugin(plugin: object) -> dict[str, Any]:
    """Return a plug-in's fields in their stored form. Raises ``InvalidArgument``."""
    fields = _checked_fields("plugin", plugin, _FIELDS)
    remote = fields.get("remote", "")
    for key, reference in (("remote", remote), ("name", fields.get("name", remote))):
        if not is_image_reference(reference):
            raise InvalidArgument(f"plugin.{key} must be an image name, not {shown(reference)}")
    if privileges := fields.get("privileges"):
        fields["privileges"] = [
            _checked_fields("plugin.privileges", one, _PRIVILEGE_FIELDS) for one in privileges
        ]
    return fields


def _checked_fields(path: str, given: Any, types: Mapping[str, type]) -> dict[str, Any]:
    """Keys can have any letter case, so that an engine's list of privileges can be passed on."""
    check_type(path, given, Mapping, "a dict")
    fields = {}
    for spelling, value in given.items():
        if (key := str(spelling).lower()) not in types:
            hint = f"the fields are {', '.join(types)}"
            raise InvalidArgument(f"{path} has no field {shown(spelling)}", hint=hint)
        fields[key] = list(value) if isinstance(value, tuple) else value
        check_type(f"{path}.{key}", fields[key], types[key], f"a {types[key].__name__}")
        for item in value if key in ("env", "value") else ():
            check_type(f"each item of {path}.{key}", item, str, "a string")
    return {key: fields[key] for key in types if fields.get(key)}
