"""Credentials that obstore cannot read by itself: AWS profiles, and most of Google's files.

The providers' own libraries read them, if they are installed. They supply credentials only if the
settings have none that obstore understands, and are called in the threads that send requests.
"""

from __future__ import annotations

import json
import os
import re
import ssl
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

import attrs

from pyswarm._runtime.cloud.cloud_settings import (
    ENDPOINTS,
    Settings,
    check_endpoint,
    check_single_line,
)
from pyswarm._runtime.cloud.container_credentials import ContainerCredentials
from pyswarm.errors import FailedPrecondition

AWS_REFRESH = timedelta(minutes=9)  # botocore renews credentials with less than 10 minutes left
GOOGLE_SCOPE = "https://www.googleapis.com/auth/devstorage.read_write"
METADATA_DISABLED = (
    "there are no AWS credentials, and AWS_EC2_METADATA_DISABLED forbids using the host's role"
)

_NO_ENDPOINTS = "ignore_configured_endpoint_urls"
_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_WEB_IDENTITY = ("web_identity_token_file", "role_arn")
_AWS_ROLES = (  # the settings with which obstore gets a role without the instance metadata service
    _WEB_IDENTITY,
    ("container_credentials_relative_uri",),
    ("container_credentials_full_uri", "container_authorization_token_file"),
)
_GOOGLE_KEYS = (
    *("skip_signature", "credential_provider", "bearer_token"),
    *("service_account", "service_account_key"),
)

Provide = Callable[[], dict[str, object]]


@attrs.frozen
class Profile:
    """What the AWS profile says about a location. As in boto3, it also applies to other keys."""

    region: str = ""
    endpoint: str = ""
    former_endpoint: str = ""
    """The endpoint that releases before 1.0 took from it."""
    ca_bundle: str = ""
    is_readable: bool = False
    advice: str = ""
    """Why a profile that exists is not used. The host may have other credentials."""


def read_profile(settings: Settings) -> Profile:
    """Read the AWS profile, if there is one and it is needed. Raises ``FailedPrecondition``."""
    if settings.scheme != "s3" or _is_complete(settings):
        return Profile()
    name, *files = _profile_variables(settings).values()
    has_profile = name or any(os.path.isfile(os.path.expanduser(file)) for file in files)
    if not has_profile and not _has_boto_config_keys():
        return Profile()
    try:
        session = _new_session(settings)
    except ImportError:
        sources = "AWS_PROFILE and ~/.aws" if has_profile else "BOTO_CONFIG and ~/.boto"
        return Profile(advice=f"{sources} are ignored, as boto3 is not installed")
    try:
        profile = session.get_scoped_config()
    except import_module("botocore.exceptions").BotoCoreError as error:
        problem = f"the AWS profile for the backup cannot be read: {error}"
        if _has_aws_credentials(settings):
            return Profile(advice=problem)
        raise FailedPrecondition(
            problem, hint="check AWS_PROFILE and the files in ~/.aws"
        ) from None
    services = session.full_config.get("services", {}).get(profile.get("services"), {})
    endpoint = services.get("s3", {}).get("endpoint_url") or profile.get("endpoint_url", "")
    former_endpoint = "" if _has_aws_credentials(settings) else endpoint
    if (settings.first(_NO_ENDPOINTS) or profile.get(_NO_ENDPOINTS, "")).lower() == "true":
        endpoint = ""
    if endpoint and not settings.first(*ENDPOINTS["s3"]):
        check_endpoint(endpoint, "endpoint_url in the AWS profile")
    region, ca_bundle = profile.get("region", ""), profile.get("ca_bundle", "")
    return Profile(region, endpoint, former_endpoint, ca_bundle, is_readable=True)


def _is_complete(settings: Settings) -> bool:
    """Return whether the settings leave nothing for a profile to supply."""
    endpoint, region = settings.first(*ENDPOINTS["s3"]), settings.first("region", "default_region")
    needs_ca = endpoint.startswith("https://") and not settings.first("ca_bundle")
    return bool(endpoint and region) and not needs_ca and _has_aws_credentials(settings)


def _has_boto_config_keys() -> bool:
    """Return whether boto3 would find a key in the files of boto 2, which gsutil also creates."""
    named = os.environ.get("BOTO_CONFIG")
    for path in [named] if named else ["/etc/boto.cfg", "~/.boto"]:
        with suppress(OSError):
            if re.search(rb"(?im)^aws_access_key_id", Path(os.path.expanduser(path)).read_bytes()):
                return True
    return False


def read_ca_bundle(settings: Settings, profile: Profile) -> tuple[str, str]:
    """Return the certificates in the CA bundle that boto3 would use, and the reason if it is
    unusable. That is not an error, since the host's own certificates may be enough."""
    paths = {
        "AWS_CA_BUNDLE": settings.first("ca_bundle"),
        "the AWS profile's ca_bundle": profile.ca_bundle,
        "REQUESTS_CA_BUNDLE": os.environ.get("REQUESTS_CA_BUNDLE", ""),
    }
    source = next(filter(paths.get, paths), None)
    if source is None or settings.scheme != "s3":
        return "", ""
    try:
        text = Path(os.path.expanduser(paths[source])).read_text("ascii", "ignore")
        certificates = "\n".join(_CERTIFICATE.findall(text))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=certificates)
    except (ssl.SSLError, ValueError):
        return "", f"{source} is ignored, as {paths[source]} is not a file of PEM certificates"
    except OSError as error:
        return "", f"{source} is ignored, as {paths[source]} cannot be read: {error.strerror}"
    return certificates, ""


def ignored_aws_settings(settings: Settings, profile: Profile) -> Iterator[str]:
    """Describe the settings with which boto3 would use another identity or endpoint. They are not
    errors, because existing backups may rely on the present choice."""
    if profile.advice and not _has_aws_credentials(settings):
        yield f"{profile.advice}; the backup uses the role of the container or the host instead"
    token_file, role = map(settings.first, _WEB_IDENTITY)
    uses_profile = profile.is_readable and not settings.has_given_credentials
    if token_file and not (role or uses_profile or settings.first("access_key_id")):
        yield "the web identity token is ignored, as AWS_ROLE_ARN is not set"
    endpoint = settings.first(*ENDPOINTS["s3"])
    if endpoint and settings.given.keys().isdisjoint(ENDPOINTS["s3"]):
        standard = os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL")
        if standard and standard != endpoint:
            yield "AWS_ENDPOINT_URL is ignored in favour of AWS_ENDPOINT; set only one of them"
        if settings.first(_NO_ENDPOINTS).lower() == "true":
            yield "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS does not apply to an endpoint in a variable"
    if problem := read_ca_bundle(settings, profile)[1]:
        yield problem


def find_credentials(settings: Settings, profile: Profile) -> dict[str, object]:
    """Return additional keywords for a new obstore client. Raises ``FailedPrecondition``."""
    if settings.scheme == "s3":
        return _aws_credentials(settings, profile)
    needs_file = settings.scheme == "gs" and not any(map(settings.is_on, _GOOGLE_KEYS))
    return _from_google_file(settings) if needs_file else {}


def _aws_credentials(settings: Settings, profile: Profile) -> dict[str, object]:
    given, inherited = settings.given, settings.inherited
    if "credential_provider" in given or "session_token" in given:
        return {}
    if settings.has_given_keys:
        # Only a provider keeps obstore from adding the token of the environment's key.
        keys = {name: str(given[name]) for name in ("access_key_id", "secret_access_key")}
        fixed = {**keys, "token": None, "expires_at": None}
        return {"credential_provider": lambda: fixed} if "session_token" in inherited else {}
    if settings.first("access_key_id") or settings.is_on("skip_signature"):
        is_old_name = "security_token" in inherited and "session_token" not in inherited
        return {"session_token": inherited["security_token"]} if is_old_name else {}
    if "secret_access_key" in given:
        return {}  # obstore reports the missing half
    if profile.is_readable and not settings.has_given_credentials:
        return {"credential_provider": _profile_provider(settings)}
    return _aws_role(settings)


def _aws_role(settings: Settings) -> dict[str, object]:
    """Return the keywords for a web identity, the container's role or the host's, in this order."""
    sts = settings.first("endpoint_url_sts", "sts_endpoint")
    if all(map(settings.first, _WEB_IDENTITY)) and sts.startswith("http://"):
        # obstore insists on TLS for STS. botocore does not, but it sees only the variables.
        if sts == os.environ.get("AWS_ENDPOINT_URL_STS") and settings.given.keys().isdisjoint(
            _WEB_IDENTITY
        ):
            with suppress(ImportError):
                import_module("botocore.session")
                return {"credential_provider": _profile_provider(settings)}
        raise FailedPrecondition(
            "the backup's client cannot exchange a web identity at an http:// STS endpoint",
            hint="use https://, or install boto3 and set AWS_ENDPOINT_URL_STS, AWS_ROLE_ARN and "
            "AWS_WEB_IDENTITY_TOKEN_FILE instead of options",
        )
    if any(all(map(settings.first, names)) for names in _AWS_ROLES):
        return {}
    if uri := settings.first("container_credentials_full_uri"):
        token = settings.first("container_authorization_token")
        return {"credential_provider": ContainerCredentials(uri, token)}
    if settings.first("ec2_metadata_disabled").lower() == "true":
        return {"credential_provider": _refuse_metadata}
    endpoint = settings.first("ec2_metadata_service_endpoint")
    if endpoint and not settings.first("metadata_endpoint"):
        check_endpoint(endpoint, "AWS_EC2_METADATA_SERVICE_ENDPOINT")
        return {"metadata_endpoint": endpoint.rstrip("/")}
    return {}


def _has_aws_credentials(settings: Settings) -> bool:
    """Return whether the settings have credentials that take precedence over a profile's."""
    is_set = settings.first("access_key_id") or settings.is_on("skip_signature")
    return settings.has_given_credentials or bool(is_set)


def _refuse_metadata() -> NoReturn:
    raise LookupError(METADATA_DISABLED)


def _profile_variables(settings: Settings) -> dict[str, str]:
    return {
        "profile": settings.first("default_profile", "profile"),
        "credentials_file": settings.first("shared_credentials_file") or "~/.aws/credentials",
        "config_file": settings.first("config_file") or "~/.aws/config",
    }


def _new_session(settings: Settings) -> Any:
    """Return a botocore session. It would take an empty variable for a profile or a path."""
    variables = _profile_variables(settings)
    # Each tuple has the name in the profile, the variable, the default and a converter.
    fixed: dict[str, tuple[str | None, ...]] = {
        name: (None, None, value or None, None) for name, value in variables.items()
    }
    if not settings.first("ca_bundle"):
        fixed["ca_bundle"] = ("ca_bundle", None, None, None)
    if settings.first("endpoint_url_sts") and not settings.first("default_region"):
        fixed["region"] = ("region", None, settings.first("region") or None, None)
    return import_module("botocore.session").Session(session_vars=fixed)


def _profile_provider(settings: Settings) -> Provide:
    renewing: list[Any] = []  # the last credentials, if botocore renews them by itself

    def provide() -> dict[str, object]:
        # A session reads its files only once, so other keys need a new one, as does a failure.
        credentials = renewing.pop() if renewing else _new_session(settings).get_credentials()
        if credentials is None:
            raise LookupError("the AWS profile has no credentials")
        frozen = credentials.get_frozen_credentials()
        if hasattr(credentials, "refresh_needed"):
            renewing.append(credentials)
        keys = {
            "access_key_id": frozen.access_key,
            "secret_access_key": frozen.secret_key,
            "token": frozen.token or None,
        }
        for name, value in keys.items():
            check_single_line(value or "", f"the AWS profile's {name}")
        return {**keys, "expires_at": datetime.now(UTC) + AWS_REFRESH}

    return provide


def _from_google_file(settings: Settings) -> dict[str, object]:
    folder = os.environ.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")
    default = Path(folder, "application_default_credentials.json")
    path = os.environ.get("GOOGLE_APPLICATION_CREDENTIALS") or str(default)
    if (named := settings.first("application_credentials")) not in ("", path):
        return {}
    try:
        kind = json.loads(Path(path).read_bytes())["type"]
    except (OSError, ValueError, LookupError, TypeError):
        return {}  # obstore reports a bad file, or uses the host's service account
    if kind in ("service_account", "authorized_user"):
        return {} if named else {"application_credentials": path}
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

    return {"credential_provider": provide}
