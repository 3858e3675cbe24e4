"""Credentials that obstore cannot read by itself: AWS profiles, and most of Google's files.

The providers' own libraries read them, if they are installed. They are asked only if the settings
name no credentials that obstore understands, and are called in the threads that send requests.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

import attrs

from pyswarm.errors import FailedPrecondition

AWS_REFRESH = timedelta(minutes=9)  # botocore renews credentials with less than 10 minutes left
GOOGLE_SCOPE = "https://www.googleapis.com/auth/devstorage.read_write"
METADATA_DISABLED = (
    "there are no AWS credentials, and AWS_EC2_METADATA_DISABLED forbids using the host's role"
)

_AWS_ROLES = (  # the settings with which obstore gets a role without the instance metadata service
    ("web_identity_token_file", "role_arn"),
    ("container_credentials_relative_uri",),
    ("container_credentials_full_uri", "container_authorization_token_file"),
)
_EXPLICIT = (
    *("credential_provider", "skip_signature", "access_key_id", "bearer_token"),
    *("service_account", "service_account_key", "service_account_path"),
)


@attrs.frozen
class Credentials:
    """What was found for a location."""

    options: Mapping[str, object] = attrs.field(factory=dict, repr=False)
    """Additional keywords for obstore."""
    advice: str = ""
    """Why credentials that exist are not used. The host may have others, such as a role."""


def find_credentials(scheme: str, settings: Mapping[str, object]) -> Credentials:
    """Look for credentials. ``settings`` are the options and the environment variables, in lower
    case and without the provider's prefix. Raises ``FailedPrecondition``."""
    if any(settings.get(name) not in (None, "", False, "false") for name in _EXPLICIT):
        return Credentials()
    if scheme == "s3":
        found = _from_aws_profile(settings)
        if not found.options and _needs_disabled_metadata(settings):
            return attrs.evolve(found, options={"credential_provider": _refuse_metadata})
        return found
    return _from_google_file(settings) if scheme == "gs" else Credentials()


def _needs_disabled_metadata(settings: Mapping[str, object]) -> bool:
    """Return whether obstore would ask the instance metadata service although it is disabled."""
    is_disabled = str(settings.get("ec2_metadata_disabled")).lower() == "true"
    return is_disabled and not any(all(map(settings.get, names)) for names in _AWS_ROLES)


def _refuse_metadata() -> NoReturn:
    raise LookupError(METADATA_DISABLED)


def _from_aws_profile(settings: Mapping[str, object]) -> Credentials:
    files = (
        settings.get("shared_credentials_file", "~/.aws/credentials"),
        settings.get("config_file", "~/.aws/config"),
    )
    has_file = any(os.path.isfile(os.path.expanduser(str(file))) for file in files)
    if not has_file and not settings.get("profile"):
        return Credentials()
    try:
        session = import_module("botocore.session").get_session()
    except ImportError:
        return Credentials(advice="AWS_PROFILE and ~/.aws are ignored, as boto3 is not installed")
    try:
        profile = session.get_scoped_config()
    except import_module("botocore.exceptions").BotoCoreError as error:
        raise FailedPrecondition(
            f"the AWS profile for the backup cannot be read: {error}",
            hint="check AWS_PROFILE and the files in ~/.aws",
        ) from None

    def provide() -> dict[str, object]:
        if (credentials := session.get_credentials()) is None:
            raise LookupError("the AWS profile has no credentials")
        frozen = credentials.get_frozen_credentials()
        return {
            "access_key_id": frozen.access_key,
            "secret_access_key": frozen.secret_key,
            "token": frozen.token,
            "expires_at": datetime.now(UTC) + AWS_REFRESH,
        }

    options: dict[str, object] = {"credential_provider": provide}
    if profile.get("region") and not {"region", "default_region"} & settings.keys():
        options["region"] = profile["region"]
    services = session.full_config.get("services", {}).get(profile.get("services"), {})
    endpoint = services.get("s3", {}).get("endpoint_url") or profile.get("endpoint_url")
    if endpoint and not {"endpoint", "endpoint_url", "endpoint_url_s3"} & settings.keys():
        options["endpoint"] = endpoint
    return Credentials(options)


def _from_google_file(settings: Mapping[str, object]) -> Credentials:
    folder = os.environ.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")
    default = Path(folder, "application_default_credentials.json")
    path = os.environ.get("GOOGLE_APPLICATION_CREDENTIALS") or str(default)
    if settings.get("application_credentials", path) != path:
        return Credentials()
    try:
        kind = json.loads(Path(path).read_bytes())["type"]
    except (OSError, ValueError, LookupError, TypeError):
        return Credentials()  # obstore reports a bad file, or uses the host's service account
    if kind in ("service_account", "authorized_user"):
        is_moved = "CLOUDSDK_CONFIG" in os.environ and "application_credentials" not in settings
        return Credentials({"application_credentials": path} if is_moved else {})
    try:
        auth = import_module("google.auth")
        transport = import_module("google.auth.transport.requests")
    except ImportError:
        raise FailedPrecondition(
            f"the Google credentials in {path} are of the type {kind}, which needs google-auth",
            hint="pip install 'google-auth[requests]'",
        ) from None

    @cache
    def load() -> Any:
        # With scopes, loading would also look up the project, which needs another permission.
        credentials = auth.default()[0]
        return (
            credentials.with_scopes([GOOGLE_SCOPE]) if credentials.requires_scopes else credentials
        )

    def provide() -> dict[str, object]:
        (credentials := load()).refresh(transport.Request())
        expiry = credentials.expiry and credentials.expiry.replace(tzinfo=UTC)
        return {"token": credentials.token, "expires_at": expiry}

    return Credentials({"credential_provider": provide})
