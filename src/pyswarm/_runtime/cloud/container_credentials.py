"""Fetches AWS credentials from ``AWS_CONTAINER_CREDENTIALS_FULL_URI``.

obstore does that only if the authorization token is in a file. If the token is in a variable, or
there is none, it would use the role of the host instead.
"""

from __future__ import annotations

import json
from contextlib import closing, suppress
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from ipaddress import ip_address
from urllib.parse import SplitResult, urlsplit

from pyswarm._runtime.cloud.cloud_settings import check_single_line
from pyswarm.errors import InvalidArgument

VARIABLE = "AWS_CONTAINER_CREDENTIALS_FULL_URI"
TIMEOUT_S = 5.0  # the endpoint is normally on this host, and the backup retries
REPLY_BYTES_MAX = 64 * 1024  # a session token has a few kilobytes
AGENT_HOSTS = ("localhost", "169.254.170.2", "169.254.170.23", "fd00:ec2::23")
"""The hosts besides loopback addresses that AWS's libraries ask without TLS."""

_FIELDS = {"access_key_id": "AccessKeyId", "secret_access_key": "SecretAccessKey", "token": "Token"}


class ContainerCredentials:
    """A credential provider for obstore. Creating it raises ``InvalidArgument``."""

    def __init__(self, uri: str, token: str) -> None:
        check_single_line(uri, VARIABLE)
        check_single_line(token, "AWS_CONTAINER_AUTHORIZATION_TOKEN")
        self._url = _parse_uri(uri)
        self._headers = {"Authorization": token} if token else {}

    def __call__(self) -> dict[str, object]:
        body = self._fetch()
        try:
            reply = json.loads(body)
            keys = {name: reply[field] for name, field in _FIELDS.items()}
            expiry = datetime.fromisoformat(reply["Expiration"])
        except (ValueError, LookupError, TypeError):
            raise LookupError(f"the reply from {VARIABLE} has no valid credentials") from None
        for name, value in keys.items():
            check_single_line(str(value), f"the container's {name}")
        return {**keys, "expires_at": expiry.replace(tzinfo=expiry.tzinfo or UTC).astimezone(UTC)}

    def _fetch(self) -> bytes:
        # Unlike urllib, http.client passes the token to no proxy, and follows no redirect.
        url = self._url
        connect = HTTPSConnection if url.scheme == "https" else HTTPConnection
        target = (url.path or "/") + (f"?{url.query}" if url.query else "")
        try:
            with closing(connect(url.netloc, timeout=TIMEOUT_S)) as connection:
                connection.request("GET", target, headers=self._headers)
                with connection.getresponse() as reply:
                    if reply.status != 200:
                        raise LookupError(f"{VARIABLE} answered with the status {reply.status}")
                    return reply.read(REPLY_BYTES_MAX)
        except (OSError, HTTPException) as error:
            reason = error if isinstance(error, OSError) else type(error).__name__
            raise LookupError(f"the request to {VARIABLE} failed: {reason}") from None


def _parse_uri(uri: str) -> SplitResult:
    with suppress(ValueError):
        url = urlsplit(uri)
        host = url.hostname or ""
        if url.scheme == "https" and host:
            return url
        if url.scheme == "http" and (host in AGENT_HOSTS or ip_address(host).is_loopback):
            return url
    raise InvalidArgument(
        f"{VARIABLE} must be an https:// URL, or an http:// URL of a loopback address or of the "
        "ECS or EKS agent"
    )
