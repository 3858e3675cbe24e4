"""Conversion of secrets and configs. A secret's payload is never shown."""

import base64
from typing import Any

from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    StructMapping,
    common_fields,
    driver,
    name_and_labels,
    nonnull,
    omitempty,
)
from pyswarm.model import Config, ConfigSpec, Driver, Sealed, Secret, SecretSpec

DRIVER = StructMapping(Driver, Name="name", Options="options")


def secret_spec_of(data: GoStruct) -> SecretSpec:
    """Convert a decoded body to a secret spec, without the payload."""
    return SecretSpec(
        name=data.text("Name"),
        labels=data.map("Labels"),
        **_templating_of(data),
        driver=data.optional("Driver", DRIVER.from_struct),
    )


def config_spec_of(data: GoStruct) -> ConfigSpec:
    """Convert a decoded body to a config spec. As in Docker, a driver is ignored."""
    return ConfigSpec(name=data.text("Name"), labels=data.map("Labels"), **_templating_of(data))


def unsealed(data: bytes) -> Sealed:
    """Wrap a payload without sealing it, on its way to or from Docker's managers: the connection
    protects it, and they seal it themselves."""
    return Sealed(0, b"", data, len(data), b"")


def payload_of(sealed: Sealed) -> bytes:
    """Return the data in the result of :func:`unsealed`."""
    return sealed.ciphertext


def _templating_of(data: GoStruct) -> dict[str, Any]:
    """Return the templating driver's name and options."""
    templating = data.struct("Templating")
    return {"templating": templating.text("Name"), "templating_options": templating.map("Options")}


def show_secret(secret: Secret) -> dict[str, Any]:
    spec = secret.spec
    return {
        **common_fields(secret),
        "Spec": {
            **name_and_labels(spec.name, spec.labels),
            **nonnull(Driver=DRIVER.show(spec.driver)),
            **_show_templating(spec),
        },
    }


def show_config(config: Config, data: bytes) -> dict[str, Any]:
    """Convert a config to JSON with its plain payload."""
    spec = config.spec
    return {
        **common_fields(config),
        "Spec": {
            **name_and_labels(spec.name, spec.labels),
            **omitempty(Data=base64.b64encode(data).decode()),
            **_show_templating(spec),
        },
    }


def _show_templating(spec: SecretSpec | ConfigSpec) -> dict[str, Any]:
    if not spec.templating:
        return {}
    return {"Templating": driver(spec.templating, spec.templating_options)}
