"""Asks a registry for the current digest of a tag, by Registry v2 with its token authentication.

The client fetches the manifest, computes its digest and compares it with the digest that the
registry reports. A registry that requires authentication answers 401 and names a token server, or
asks for a name and password itself; the credentials go only to these two. A host to which the
registry redirects is asked anonymously. A login is an empty request with the credentials.

Docker Hub counts each GET of a manifest against its hourly pull limit, but not a HEAD
(docs.docker.com/docker-hub/usage/pulls). So the manifest of a known tag is fetched again only if
its digest has changed.
"""

from __future__ import annotations

import hashlib
import json
import ssl
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from email.utils import parsedate_to_datetime
from functools import partial
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from re import compile as pattern
from typing import Any, TypeVar
from urllib.parse import urlencode, urlsplit

import attrs
import trio

from pyswarm._base.exports import exported_by
from pyswarm._base.seconds import as_seconds
from pyswarm._io.registry.certificates import registry_context
from pyswarm._io.registry.http import RegistryResponse, fetch
from pyswarm.errors import (
    InvalidArgument,
    NotFound,
    PermissionDenied,
    SwarmError,
    Unauthenticated,
    Unavailable,
)
from pyswarm.model.images import HUB, ImageReference, ResolvedImage
from pyswarm.model.resources import Platform
from pyswarm.model.settings.auth import decode_header

T = TypeVar("T")

HUB_ADDRESS = "registry-1.docker.io"
HUB_NAMES = ("", HUB, "index.docker.io")  # the names of Docker Hub in logins
LOGIN_CLIENT = "docker"  # a client id to which token servers give refresh tokens
TIMEOUT_S = 10.0  # for all requests about one image: half of a command's timeout
LOOPBACK = ("127.0.0.0/8", "::1/128", "localhost")
"""The hosts that may be asked over plain HTTP, as in Docker's engine."""

MANIFEST_LIST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
)
MANIFEST_TYPES = (
    *MANIFEST_LIST_TYPES,
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
DIGEST = "docker-content-digest"

CACHED_IMAGES_MAX = 256  # resolved images in the cache
# The share of the timeout for an image's configuration, which matters less than the digest.
PLATFORM_SHARE = 0.3

_BLOB_DIGEST = pattern(r"[a-z0-9]+:[0-9a-f]+")
_SCHEME_OR_PARAMETER = pattern(r'([\w-]+)(\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,]*)))?')

BUSY_PAUSES_S = (0.5, 1.0)  # before each repetition after 429 or 503, without a `Retry-After`


@attrs.frozen
class Credentials:
    """Credentials with at most one of the two tokens. An empty value is anonymous."""

    username: str = ""
    password: str = attrs.field(default="", repr=False)
    identity_token: str = attrs.field(default="", repr=False)
    registry_token: str = attrs.field(default="", repr=False)

    @classmethod
    def parse(cls, header: str) -> Credentials:
        """Parse the value of Docker's ``X-Registry-Auth`` (base64 of JSON; empty: anonymous).

        Raises ``InvalidArgument``, which does not show the value.
        """
        if not header:
            return cls()
        try:
            fields = decode_header(header).items()
            data = {key.lower(): value for key, value in fields}  # Go ignores their case
            names = ("username", "password", "identitytoken", "registrytoken")
            return cls(*(str(data.get(name) or "") for name in names))
        except ValueError, AttributeError:
            raise InvalidArgument("invalid X-Registry-Auth header") from None

    @property
    def basic(self) -> str:
        """The ``Authorization`` header, or ""."""
        if not self.username:
            return ""
        return "Basic " + b64encode(f"{self.username}:{self.password}".encode()).decode()


@exported_by("pyswarm")
class RegistryClient:
    """An :class:`~pyswarm._io.registry.resolver.ImageResolver` that asks the registries.

    ``insecure`` are the hosts (names, addresses or networks) that may be asked over plain HTTP, or
    over TLS that is not verified; ``tls`` replaces the system's trusted certificates and those in
    ``/etc/docker/certs.d``. The client uses ``HTTPS_PROXY``, ``HTTP_PROXY`` and ``NO_PROXY``.
    """

    def __init__(
        self,
        *,
        insecure: Sequence[str] = LOOPBACK,
        tls: ssl.SSLContext | None = None,
        timeout_s: float | str | timedelta = TIMEOUT_S,
    ) -> None:
        self._insecure = tuple(insecure)
        self._tls = tls
        self._timeout_s = as_seconds(timeout_s)
        self._cache: dict[str, ResolvedImage] = {}  # by the tag's URL

    async def resolve(self, image: ImageReference, auth: str = "", /) -> ResolvedImage:
        """Return the current digest of ``image``, and its platforms, if the registry names them.

        Raises ``NotFound`` if there is no such tag, ``Unauthenticated`` or ``PermissionDenied`` if
        the registry refuses access, ``Unavailable`` if it does not answer in time, and
        ``InvalidArgument`` if ``auth`` is malformed.
        """
        credentials = Credentials.parse(auth)
        host = HUB_ADDRESS if image.domain == HUB else image.domain
        is_insecure = self._is_insecure(host)
        path = f"/v2/{image.path}/manifests/{image.digest or image.tagged.tag}"

        async def ask(url: str) -> ResolvedImage | SwarmError:
            scope = f"repository:{image.path}:pull"
            request = _RegistryRequest(
                credentials, self._context(url, is_insecure), is_insecure, scope=scope
            )
            with _with_url_in_errors("Head", url):
                return await self._manifest(request, url)

        with trio.move_on_after(self._timeout_s):
            result = await _over_tls_first(ask, host + path, is_insecure)
            if isinstance(result, SwarmError):
                raise result
            return result
        raise Unavailable(f"{image.domain} did not answer within {self._timeout_s:g} s")

    async def _manifest(self, request: _RegistryRequest, url: str) -> ResolvedImage | SwarmError:
        """Return the image at ``url``. The error for a bad answer is returned and not raised, since
        it is no reason to ask again without TLS."""
        headers, cached = {"Accept": ", ".join(MANIFEST_TYPES)}, self._cache.pop(url, None)
        if cached is not None:
            head = await request.ask(url, headers, method="HEAD")
            if head.status == 200 and head.headers.get(DIGEST) == cached.digest:
                self._cache[url] = cached
                return cached
        answer = await request.ask(url, headers)
        if answer.status != 200:
            return _refusal(answer)
        digest = f"sha256:{hashlib.sha256(answer.body).hexdigest()}"
        reported = answer.headers.get(DIGEST, digest)
        if reported.startswith("sha256:") and reported != digest:
            return Unavailable(f"the manifest does not match its digest {reported}")
        media_type = answer.headers.get("content-type", "").partition(";")[0].strip()
        platforms = _platforms(answer) if media_type in MANIFEST_LIST_TYPES else ()
        if media_type not in MANIFEST_LIST_TYPES:
            with trio.move_on_after(self._timeout_s * PLATFORM_SHARE):
                platforms = await _platform_in_config(request, url, headers, answer)
        resolved = ResolvedImage(reported, platforms, media_type, len(answer.body))
        if DIGEST in answer.headers:
            self._cache[url] = resolved
            if len(self._cache) > CACHED_IMAGES_MAX:
                del self._cache[next(iter(self._cache))]
        return resolved

    def _is_insecure(self, host: str) -> bool:
        name = urlsplit(f"//{host}").hostname or host
        if name in self._insecure or host in self._insecure:
            return True
        try:
            address = ip_address(name)
        except ValueError:
            return False
        networks = [entry for entry in self._insecure if "/" in entry]
        return any(address in ip_network(network, strict=False) for network in networks)

    def _context(self, url: str, is_insecure: bool) -> ssl.SSLContext | None:
        if self._tls is not None or not is_insecure:
            return self._tls or registry_context(urlsplit(url).netloc)
        context = ssl.create_default_context()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context

    async def login(self, server: str, auth: str, /) -> str:
        """Check the credentials ``auth`` at a registry (a host, perhaps with a port; "" is Docker
        Hub).

        Returns the identity token to use instead of them, or "". Raises ``Unauthenticated`` if the
        registry refuses them, and ``Unavailable`` without a proper answer.
        """
        credentials = Credentials.parse(auth)
        host = HUB_ADDRESS if server in HUB_NAMES else server
        is_insecure = self._is_insecure(host)
        ask = partial(self._login, credentials, is_insecure)
        with trio.move_on_after(self._timeout_s):
            return await _over_tls_first(ask, f"{host}/v2/", is_insecure)
        raise Unavailable(f'Get "https://{host}/v2/": context deadline exceeded')

    async def _login(self, credentials: Credentials, is_insecure: bool, url: str) -> str:
        request = _RegistryRequest(
            credentials, self._context(url, is_insecure), is_insecure, offline=True
        )
        with _with_url_in_errors("Get", url):
            answer = await request.ask(url, {})
        if answer.status != 200:
            error_class = Unauthenticated if answer.status == 401 else Unavailable
            status_line = f"{answer.status} {_reason(answer.status)}".rstrip()
            raise error_class(f"login attempt to {url} failed with status: {status_line}")
        return request.identity_token


async def _over_tls_first(
    ask: Callable[[str], Awaitable[T]], location: str, is_insecure: bool
) -> T:
    """Call ``ask`` over TLS and, as dockerd does, fall back to plain HTTP for an insecure host."""
    try:
        return await ask(f"https://{location}")
    except Unavailable:
        if not is_insecure:
            raise
        return await ask(f"http://{location}")


@contextmanager
def _with_url_in_errors(method: str, url: str) -> Iterator[None]:
    """Add the address to errors that lack it, in dockerd's wording."""
    try:
        yield
    except SwarmError as error:
        if error.message.startswith(f'Get "{url}"'):
            raise
        raise type(error)(f'{method} "{url}": {error.message}') from error


class _RegistryRequest:
    """One request to a registry, repeated with an authorization if it requires one."""

    def __init__(
        self,
        credentials: Credentials,
        tls: ssl.SSLContext | None,
        is_insecure: bool,
        *,
        scope: str = "",
        offline: bool = False,
    ) -> None:
        self.identity_token = credentials.identity_token
        """The token that replaces the credentials from now on; with ``offline``, the registry is
        asked for such a token."""
        self._credentials = credentials
        self._tls = tls
        self._is_insecure = is_insecure
        self._scope = scope
        self._offline = offline

    async def _fetch(self, url: str, **options: Any) -> RegistryResponse:
        """Fetch ``url``, and ask a busy server again if the caller's timeout leaves enough time."""
        send = partial(fetch, url, tls=self._tls, may_be_plain=self._is_insecure, **options)
        for usual_s in BUSY_PAUSES_S:
            answer = await send()
            pause_s = _retry_after(answer, usual_s)
            left_s = trio.current_effective_deadline() - trio.current_time()
            if answer.status not in (429, 503) or pause_s > left_s / 2:
                return answer
            await trio.sleep(pause_s)
        return await send()

    async def ask(
        self, url: str, headers: dict[str, str], *, method: str = "GET"
    ) -> RegistryResponse:
        """Return the registry's final answer."""
        answer = await self._send_to_host(url, headers, method)
        # An anonymous answer says nothing about the credentials of a login.
        if answer.status != 401 or not answer.foreign_url or self._offline:
            return answer
        anonymous = _RegistryRequest(Credentials(), self._tls, self._is_insecure, scope=self._scope)
        public = {name: value for name, value in headers.items() if name != "Authorization"}
        return await anonymous._send_to_host(answer.foreign_url, public, method)

    async def _send_to_host(
        self, url: str, headers: dict[str, str], method: str
    ) -> RegistryResponse:
        """Fetch ``url``, and answer a challenge only if it comes from that URL's own host."""
        credentials = self._credentials
        if credentials.registry_token:
            headers["Authorization"] = f"Bearer {credentials.registry_token}"
        answer = await self._fetch(url, method=method, headers=headers)
        if answer.status != 401 or answer.foreign_url or "Authorization" in headers:
            return answer
        offered = _challenges(answer.headers.get("www-authenticate", ""))
        if "bearer" in offered:
            headers["Authorization"] = f"Bearer {await self._token(offered['bearer'])}"
        elif "basic" in offered:
            if not credentials.basic:
                raise Unauthenticated("no basic auth credentials")
            headers["Authorization"] = credentials.basic
        else:
            return answer
        return await self._fetch(url, method=method, headers=headers)

    async def _token(self, challenge: dict[str, str]) -> str:
        answer = await self._request_token(challenge)
        if answer.status != 200:
            raise _refusal(answer)
        try:
            document = json.loads(answer.body)
            token = document.get("token") or document.get("access_token")
            self.identity_token = str(document.get("refresh_token") or self.identity_token)
        except ValueError, AttributeError:
            token = None
        if not isinstance(token, str) or not token.isascii() or not token.isprintable():
            raise Unavailable("authorization server did not include a token in the response")
        return token

    async def _request_token(self, challenge: dict[str, str]) -> RegistryResponse:
        credentials, realm = self._credentials, challenge.get("realm", "")
        query = {"service": challenge.get("service", "")}
        if scope := challenge.get("scope") or self._scope:
            query["scope"] = scope
        if credentials.identity_token:
            form = {**query, "grant_type": "refresh_token", "client_id": "pyswarm"}
            form["refresh_token"] = credentials.identity_token
            return await self._fetch(
                realm,
                method="POST",
                headers={"Content-Type": "application/x-www-form-urlencoded"},
                body=urlencode(form).encode(),
            )
        if self._offline:
            query |= {"offline_token": "true", "client_id": LOGIN_CLIENT}
            query["account"] = credentials.username
        url = f"{realm}{'&' if '?' in realm else '?'}{urlencode(query)}"
        basic = {"Authorization": credentials.basic} if credentials.basic else {}
        return await self._fetch(url, headers=basic)


def _retry_after(answer: RegistryResponse, default_s: float) -> float:
    """Return the pause that a server asks for, which it gives in seconds or as a date."""
    text = answer.headers.get("retry-after", "").strip()
    try:
        if text.isdecimal():
            return float(text)
        return max(parsedate_to_datetime(text).timestamp() - time.time(), 0.0)
    except ValueError, OverflowError:
        return default_s


def _reason(status: int) -> str:
    try:
        return HTTPStatus(status).phrase
    except ValueError:
        return ""


def _refusal(answer: RegistryResponse) -> SwarmError:
    """Return the error for a registry's refusal, with the registry's message if there is one."""
    text = _error_message(answer) or f"status {answer.status} from the registry"
    match answer.status:
        case 401:
            return Unauthenticated(f"unauthorized: {text}")
        case 403:
            return PermissionDenied(f"denied: {text}")
        case 404:
            return NotFound(text)
    return Unavailable(text)


def _error_message(answer: RegistryResponse) -> str:
    """Return the message of a refusal; some token servers use another form."""
    try:
        body = json.loads(answer.body)
        if isinstance(body.get("details"), str):
            return str(body["details"])[:300]
        first = body["errors"][0]
        return str(first.get("message") or first.get("code"))[:300]
    except ValueError, LookupError, TypeError, AttributeError:
        return "authentication required" if answer.status == 401 else ""


async def _platform_in_config(
    request: _RegistryRequest, url: str, headers: dict[str, str], manifest: RegistryResponse
) -> tuple[Platform, ...]:
    """Return the platform of a single-platform image, which only its configuration names."""
    with suppress(SwarmError, ValueError, LookupError, TypeError):
        digest = json.loads(manifest.body)["config"]["digest"]
        if _BLOB_DIGEST.fullmatch(digest):
            blob = await request.ask(f"{url.rpartition('/manifests/')[0]}/blobs/{digest}", headers)
            config = json.loads(blob.body)
            if blob.status == 200 and config["os"] not in ("", "unknown"):
                return (Platform(str(config["os"]), str(config["architecture"])),)
    return ()


def _platforms(answer: RegistryResponse) -> tuple[Platform, ...]:
    """Return the platforms in a list of manifests."""
    try:
        entries = [entry.get("platform") or {} for entry in json.loads(answer.body)["manifests"]]
        platforms = [
            Platform(str(e.get("os", "")), str(e.get("architecture", ""))) for e in entries
        ]
    except ValueError, LookupError, TypeError, AttributeError:
        return ()
    known = [platform for platform in platforms if platform.os not in ("", "unknown")]
    return tuple(dict.fromkeys(known))


def _challenges(header: str) -> dict[str, dict[str, str]]:
    """Return the parameters of the first challenge of each scheme (RFC 9110, section 11.6.1)."""
    challenges: dict[str, dict[str, str]] = {}
    parameters: dict[str, str] = {}
    for word, is_parameter, quoted, bare in _SCHEME_OR_PARAMETER.findall(header):
        if is_parameter:
            parameters[word.lower()] = quoted or bare
        else:
            challenges.setdefault(word.lower(), parameters := {})
    return challenges
