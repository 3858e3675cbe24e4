"""Internal: image registries. ``resolver`` turns tags into digests before a request is made, and
``dockerconfig`` reads the docker CLI's credentials. ``client``, on top of ``http``, queries a
registry.
"""

from typing import TYPE_CHECKING

from pyswarm._base.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm._io.registry.client import (
        Credentials as Credentials,
        RegistryClient as RegistryClient,
    )
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm._io.registry.client": "Credentials RegistryClient",
        },
    )
