"""Requests to a server that may still be starting."""

from urllib.error import HTTPError
from urllib.request import urlopen


def body_of(request, timeout):
    """Return the body of the response. An error status raises ``HTTPError``, which is closed
    because Python warns about an open one in whichever test it is collected."""
    try:
        with urlopen(request, timeout=timeout) as response:
            return response.read()
    except HTTPError as error:
        error.close()
        raise
