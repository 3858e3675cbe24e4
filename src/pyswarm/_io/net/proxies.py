"""Chooses the proxy for a URL from ``HTTPS_PROXY``, ``HTTP_PROXY`` and ``NO_PROXY``.

The rules are those of dockerd. :mod:`urllib.request` reads the same variables, but it knows no
networks in ``NO_PROXY``, and sends requests for loopback addresses to the proxy too.
"""

from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from urllib.parse import SplitResult, unquote, urlsplit

from pyswarm.errors import FailedPrecondition

LOOPBACK = ("localhost", "127.0.0.0/8", "::1")


def port_of(url: SplitResult) -> int:
    """Return the port of a URL, or the default port of its scheme. Raises ``ValueError``."""
    return url.port or (443 if url.scheme == "https" else 80)


def proxy_for(url: SplitResult, env: Mapping[str, str]) -> SplitResult | None:
    """Return the proxy for ``url``, or None to connect directly. Raises ``FailedPrecondition``."""
    name = f"{url.scheme.upper()}_PROXY"
    text = _variable(env, name)
    exceptions = [*LOOPBACK, *_variable(env, "NO_PROXY").split(",")]
    if not text or any(_matches(exception.strip().lower(), url) for exception in exceptions):
        return None
    with suppress(ValueError):
        proxy = urlsplit(text if "://" in text else f"http://{text}")
        if proxy.scheme in ("http", "https") and proxy.hostname and port_of(proxy):
            return proxy
    # The value may contain a password, so the message does not show it.
    raise FailedPrecondition(
        f"{name} is not the address of an HTTP proxy", hint="write it as http://HOST:PORT"
    )


def authorization(proxy: SplitResult) -> dict[str, str]:
    """Return the header with the credentials in a proxy's URL, if it has any."""
    if proxy.username is None:
        return {}
    pair = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
    return {"Proxy-Authorization": f"Basic {b64encode(pair.encode()).decode()}"}


def _variable(env: Mapping[str, str], name: str) -> str:
    return (env.get(name) or env.get(name.lower()) or "").strip()


def _matches(entry: str, url: SplitResult) -> bool:
    """Return whether an entry of ``NO_PROXY`` covers a URL. A name includes its subdomains, and a
    name with a leading dot matches only its subdomains."""
    host = url.hostname or ""
    with suppress(ValueError):
        return ip_address(host) in ip_network(entry, strict=False)
    try:
        parts = urlsplit(f"//{entry}")
        name = (parts.hostname or "").removeprefix("*")
        is_port = parts.port in (None, port_of(url))
    except ValueError:
        return False
    is_host = host == name or host.endswith(name if name.startswith(".") else f".{name}")
    return entry == "*" or (bool(name) and is_host and is_port)
