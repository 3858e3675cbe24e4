"""Lists a folder of an S3 bucket that holds a key which obstore cannot represent.

S3 allows keys with ``//``, ``/../`` or control characters, but obstore rejects the whole page of a
listing that has one. An offset would skip the backup's own objects on that page too. Here, obstore
only signs the requests, and this module reads the answers.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from datetime import timedelta
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, unquote_plus, urlencode
from urllib.request import urlopen
from xml.etree import ElementTree

SIGNATURE_VALID = timedelta(minutes=15)  # as much as S3 allows clocks to differ

_TRANSPORT_OPTIONS = ("proxy", "certificate", "headers")


def can_list(client: Any) -> bool:
    """Return whether an obstore client signs requests for S3, and has no settings for its
    connections that :func:`list_pages` would bypass."""
    skip_signature = client.config.get("skip_signature", os.environ.get("AWS_SKIP_SIGNATURE"))
    return (
        type(client).__name__ == "S3Store"
        and str(skip_signature).lower() in ("none", "false")
        and not any(word in name for name in client.client_options for word in _TRANSPORT_OPTIONS)
    )


def list_pages(client: Any, folder: str, after: str, limit_s: float) -> Iterator[list[str]]:
    """Yield the pages of names in a folder. Raises the errors of obstore, urllib and XML."""
    prefix = f"{client.prefix}/" if client.prefix else ""
    bucket_url = _sign(client).partition("?")[0].rsplit("/", prefix.count("/") + 1)[0]
    query = {"list-type": "2", "encoding-type": "url", "prefix": f"{prefix}{folder}/"}
    if after:
        query["start-after"] = prefix + after
    while True:
        url = _sign_url(client, f"{bucket_url}/?{urlencode(query, quote_via=quote)}")
        page = _read_page(url, limit_s)
        decode = unquote_plus if page.findtext("{*}EncodingType") == "url" else str
        keys = [decode(key.text or "") for key in page.iterfind("{*}Contents/{*}Key")]
        yield [key.removeprefix(prefix) for key in keys]
        if not (token := page.findtext("{*}NextContinuationToken")):
            return
        query["continuation-token"] = token


def _read_page(url: str, limit_s: float) -> ElementTree.Element:
    try:
        with urlopen(url, timeout=2 * limit_s) as answer:
            page = ElementTree.parse(answer).getroot()
    except HTTPError as error:
        error.close()
        raise
    if not page.tag.endswith("ListBucketResult"):
        raise ValueError("the store's answer is not a listing")
    return page


def _sign(client: Any) -> str:
    import obstore

    return obstore.sign(client, "GET", "object", SIGNATURE_VALID)


def _sign_url(client: Any, url: str) -> str:
    """Sign any URL. obstore signs only those of objects, so the URL is given as the bucket's
    endpoint, and the object's name ends up in the fragment, which is neither signed nor sent."""
    config = {name: value for name, value in client.config.items() if "endpoint_url" not in name}
    config |= {"aws_endpoint_url_s3": f"{url}#", "virtual_hosted_style_request": True}
    signer = type(client)(
        config=config,
        client_options=client.client_options,
        retry_config=client.retry_config,
        credential_provider=client.credential_provider,
    )
    return _sign(signer)
