"""A backup's objects in S3, GCS or Azure, through obstore."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from math import ceil, log2
from typing import Any

from pyswarm.backups.policy import BackupPolicy
from pyswarm.backups.requests import PAGE_NAMES, STALL_S
from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.ioutil import internals
from pyswarm.runtime.cloud_credentials import METADATA_DISABLED, find_credentials

PIECE_BYTES = 16 * 1024  # a download reports its progress after this much
ERROR_CHARACTERS_MAX = 800

_ENDPOINT_OPTION = re.compile(r"(aws_|azure_|google_)?(storage_)?(endpoint(_url(_s3)?)?|base_url)")
_VARIABLE_PREFIXES = {"s3": "aws_", "gs": "google_"}
_CLIENT_OPTIONS = re.compile(
    r"allow_(http|invalid_certificates)|(connect_|read_)?timeout|user_agent|randomize_addresses"
    r"|default_content_type|(http[12]|pool|proxy)_\w+"
)
_STATUS = re.compile(r"status code: (\d{3}) ([\w ]*)")
_REJECTED_LISTING = re.compile("object with invalid path|invalid list response")
_PASSING_STATUSES = (408, 409, 425, 429, 499)


class CloudStore:
    """The blocking calls of :class:`~pyswarm.runtime.object_store.ObjectStore`."""

    def __init__(self, policy: BackupPolicy) -> None:
        try:
            import obstore.exceptions
            import obstore.store
        except ImportError:
            raise FailedPrecondition(
                f"a backup at {policy.location} needs the package obstore",
                hint="install the extra `backup`, or: pip install obstore",
            ) from None
        self._exists = obstore.exceptions.AlreadyExistsError
        self._from_url, self._location = obstore.store.from_url, policy.location
        self._clients: dict[float, Any] = {}
        self._lock = threading.Lock()
        try:
            self._options, self._advice = _options(policy)
            self._client(2 * STALL_S)
        except (obstore.exceptions.BaseError, TypeError, ValueError) as error:
            # obstore names this cause only in the debugging dump that `_plain_text` removes.
            if "No CA certificates" in str(error):
                raise FailedPrecondition(
                    "this host has no CA certificates, which the client for the backup at "
                    f"{policy.location} needs even for an http:// endpoint",
                    hint="install the package ca-certificates, or set SSL_CERT_FILE",
                ) from None
            raise InvalidArgument(
                f"the location {policy.location} or its options are invalid: {_plain_text(error)}"
            ) from None
        except BaseException as error:
            # obstore panics for an option of its HTTP client among those of the store.
            if type(error).__name__ != "PanicException":
                raise
            raise InvalidArgument(
                f"the options for {policy.location} are invalid: {_plain_text(error)}",
                hint='put HTTP options such as proxy_url into options["client_options"]',
            ) from None

    def _client(self, limit_s: float) -> Any:
        """Return a client that closes a silent connection soon after ``limit_s``. A blocking call
        cannot be cancelled, and obstore's timeouts belong to the client."""
        seconds = 2 * STALL_S * 2 ** max(ceil(log2(limit_s / (2 * STALL_S))), 0)
        with self._lock:
            if seconds not in self._clients:
                # The read timeout also covers an upload, and starts anew with each part of a reply.
                timeouts = {
                    "read_timeout": timedelta(seconds=seconds),
                    "timeout": timedelta(days=1),
                }
                client_options = timeouts | self._options["client_options"]
                options = self._options | {"client_options": client_options}
                self._clients[seconds] = self._from_url(self._location, **options)
            return self._clients[seconds]

    def get(self, name: str, limit_s: float) -> Iterator[bytes]:
        yield from self._client(limit_s).get(name).stream(PIECE_BYTES)

    def create(self, name: str, data: bytes, limit_s: float) -> bool:
        try:
            self._client(limit_s).put(name, data, mode="create", use_multipart=False)
        except self._exists:
            return False
        return True

    def list(self, folder: str, after: str, limit_s: float) -> Iterator[Sequence[str]]:
        client, listed = self._client(limit_s), set[str]()
        try:
            yield from _new_names(client, folder, after, listed)
            return
        except Exception as error:
            if not _REJECTED_LISTING.search(str(error)):
                raise
        from pyswarm.runtime.listing_proxy import renaming_foreign_keys

        internals.require(internals.FOREIGN_KEYS)
        with renaming_foreign_keys(client, folder, limit_s) as tolerant:
            yield from _new_names(tolerant, folder, after, listed)

    def delete(self, names: Sequence[str], limit_s: float) -> None:
        client = self._client(limit_s)
        try:
            client.delete(list(names))
        except FileNotFoundError:  # GCS and Azure report a missing object, and obstore then stops
            for name in names:
                with suppress(FileNotFoundError):
                    client.delete(name)

    def explain(self, error: BaseException | None) -> tuple[str, bool]:
        text = "" if error is None else _plain_text(error)
        dump = str(error).partition("Debug source")[2]
        is_refusal = type(error).__name__ in ("InvalidPathError", "NotSupportedError")
        if METADATA_DISABLED in text:
            text, is_refusal = METADATA_DISABLED, True
        if status := _STATUS.search(text):
            # The rest names the object and the duration, so it would differ in every attempt.
            tags = re.findall(r"<(?:Code|Message)>([^<]*?)(?: RequestId:[^<]*)?<", str(error))
            details = (
                dict.fromkeys(map(_plain_text, tags))
                if tags
                else [text[status.end() :].strip(": ")]
            )
            text = ": ".join(filter(None, (f"{status[1]} {status[2].strip()}", *details)))
            number = int(status[1])
            is_refusal = number in (501, 507) or (number < 500 and number not in _PASSING_STATUSES)
            is_refusal &= "RequestTimeout" not in text  # S3 reports it with the status 400
        elif "Error performing" in text:
            origin = re.findall(r"https?://[^/\s]+", text)[:1]
            # Only the debugging dump says why a connection has failed.
            reason = re.findall(r'(?:message: |error: |InvalidCertificate\()"?(\w[\w :-]+)', dump)[
                -1:
            ]
            text = ": ".join([*origin, text.rpartition(" - ")[2], *reason])
        return "; ".join(filter(None, (text, self._advice))), is_refusal


def _new_names(client: Any, folder: str, after: str, listed: set[str]) -> Iterator[list[str]]:
    """Yield the pages of a listing without the names in ``listed``, and add the others to it."""
    for page in client.list(folder, offset=after or None, chunk_size=PAGE_NAMES):
        # An empty object is a folder's marker, whose final slash obstore has removed.
        names = [item["path"] for item in page if item["size"] and item["path"] not in listed]
        listed.update(names)
        yield names


def _options(policy: BackupPolicy) -> tuple[dict[str, Any], str]:
    """Return the keywords for obstore, and a possible cause to mention whenever a request fails."""
    options: dict[str, Any] = dict(policy.options)
    scheme = policy.location.partition(":")[0]
    prefix = _VARIABLE_PREFIXES.get(scheme, "azure_")
    inherited = {
        name.lower().removeprefix(prefix): value
        for name, value in os.environ.items()
        if name.lower().startswith(prefix)
    }
    config = options.get("config")
    given = {
        str(name).lower().removeprefix(prefix): value
        for name, value in {**(config if isinstance(config, Mapping) else {}), **options}.items()
    }
    found = find_credentials(scheme, {**inherited, **given})
    endpoints = _endpoints(given) or _endpoints(inherited) or _endpoints(found.options)
    if not all(url.startswith(("http://", "https://")) for url in endpoints):  # obstore would panic
        raise InvalidArgument("the backup's endpoint must begin with http:// or https://")
    # Giving obstore any client options makes it forget those from the environment.
    client: dict[str, Any] = {k: v for k, v in inherited.items() if _CLIENT_OPTIONS.fullmatch(k)}
    is_emulated = any(name.endswith("use_emulator") for name in (*inherited, *given))
    if is_emulated or any(url.startswith("http://") for url in endpoints + _endpoints(inherited)):
        client["allow_http"] = True
    # The procedures retry by themselves, and report the failure meanwhile.
    retries = {"max_retries": 2, "retry_timeout": timedelta(seconds=STALL_S)}
    options = {"retry_config": retries, **found.options, **options}
    options["client_options"] = client | dict(options.get("client_options") or {})
    return options, found.advice


def _endpoints(settings: Mapping[str, object]) -> list[str]:
    return [
        str(value)
        for name, value in settings.items()
        if _ENDPOINT_OPTION.fullmatch(name) and value is not None
    ]


def _plain_text(error: BaseException | str) -> str:
    """Return a message without the debugging dump that obstore appends, and without the queries of
    URLs, which can hold a signature."""
    text = re.sub(r"(https?://[^\s?]*)\?\S*", r"\1", str(error).partition("Debug source")[0])
    return " ".join(text.split())[:ERROR_CHARACTERS_MAX] or type(error).__name__
