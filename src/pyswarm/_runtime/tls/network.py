"""Connects nodes of different processes and hosts by mutual TLS.

Users pass a :class:`TlsNetwork` to :class:`pyswarm.Cluster`. Each of its nodes gets a
:class:`NodeNetwork`, which holds the node's certificate and endpoint.
"""

import errno
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack

import attrs

from pyswarm._base.arguments import check_function
from pyswarm._base.exports import exported_by
from pyswarm._io.host import fork
from pyswarm._io.net import addresses
from pyswarm._runtime.network import Receive
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm._runtime.tls.endpoint import OnFormation, TlsEndpoint
from pyswarm._runtime.tls.external import SigningFunction
from pyswarm.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from pyswarm.model import Identity

BACKLOG = 512  # connections that the kernel queues, enough for many nodes that reconnect at once


@exported_by("pyswarm")
class TlsNetwork:
    """Connects nodes over TCP with mutual TLS 1.3; their certificates come from the swarm's own CA.

    ``Cluster.init(network=TlsNetwork(), listen_addr="192.0.2.1:2377")`` creates a swarm that other
    nodes join by ``Cluster.join(["192.0.2.1:2377"], token, network=TlsNetwork())``.

    ``external_ca``, for managers, signs nodes' certificates if the swarm's root key is kept outside
    the swarm: a plain or async function from a :class:`~pyswarm.SigningRequest` to PEM.
    """

    def __init__(self, *, external_ca: SigningFunction | None = None) -> None:
        if external_ca is not None:
            check_function("external_ca", external_ca, "request")
        self.external_ca = external_ca

    def attach(
        self, addr: str | None, identity: Callable[[], Identity | None], receive: Receive
    ) -> TlsEndpoint:
        """Always raise an error, because a node needs a certificate first. Use :meth:`for_node`."""
        raise FailedPrecondition("a node needs a certificate to be in this network")

    def for_node(
        self, listen_addr: str | None, advertise_addr: str | None, preferred: str | None = None
    ) -> NodeNetwork:
        """Return one node's part of the network.

        It binds the listening address, so that the address is known before the node runs. Raises
        ``InvalidArgument`` for an unusable address, and ``AlreadyExists`` if it is in use.
        """
        listen = addresses.listen_address(listen_addr, preferred)
        listener = open_listener(listen)
        try:
            port = listener.getsockname()[1]
            listen = attrs.evolve(listen, port=port)
            advertised = addresses.advertise_address(advertise_addr, listen, preferred)
        except BaseException:
            listener.close()
            raise
        return NodeNetwork(listener, listen, advertised, self.external_ca)

    def __repr__(self) -> str:
        return "<TlsNetwork>"


def open_listener(address: addresses.HostPort) -> socket.socket:
    """Return a socket that listens at the address."""
    try:
        with ExitStack() as on_failure:
            listener = on_failure.enter_context(fork.close_on_fork(addresses.bind_tcp(address)))
            listener.listen(BACKLOG)
            listener.setblocking(False)
            on_failure.pop_all()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise AlreadyExists(f"listen tcp {address}: bind: address already in use") from None
        hint = ""
        if error.errno == errno.EADDRNOTAVAIL and address.host.startswith("127."):
            hint = f"add the address to this host; on macOS: sudo ifconfig lo0 alias {address.host}"
        raise InvalidArgument(f"listen tcp {address}: {error.strerror}", hint=hint) from None
    return listener


class NodeNetwork:
    """One node's part of a :class:`TlsNetwork`; a :class:`~pyswarm._runtime.network.Network`."""

    def __init__(
        self,
        listener: socket.socket,
        listen: addresses.HostPort,
        advertised: addresses.HostPort,
        external_ca: SigningFunction | None = None,
    ) -> None:
        self.external_ca = external_ca
        self.listen = listen
        self.advertised: str = str(advertised)
        self.credentials: Credentials | None = None
        self.endpoint: TlsEndpoint | None = None
        self.on_formation: OnFormation | None = None
        self.secret_keys: Sequence[bytes] = ()
        """The keys of the secrets of ``Cluster.form``, which a dropped replica must prove."""
        self._listener = listener
        self._tunnel_listener: socket.socket | None = None

    def listen_for_tunnels(self, host: str) -> None:
        """Accept the routing mesh's connections at the data path address ``host`` too, unless they
        arrive there already or a NAT owns it. Raises the errors of :meth:`TlsNetwork.for_node`."""
        address = attrs.evolve(addresses.split(self.advertised), host=host)
        is_covered = self.listen.is_any or self.listen.host == host
        if not (is_covered and self.listen.port == address.port) and addresses.is_local_address(
            host
        ):
            self._tunnel_listener = open_listener(address)

    def attach(
        self, addr: str | None, identity: Callable[[], Identity | None], receive: Receive
    ) -> TlsEndpoint:
        """Return the node's endpoint. ``credentials`` must be set before."""
        assert self.credentials is not None, "a node needs a certificate first"
        self.endpoint = TlsEndpoint(self._listener, self.advertised, self.credentials, receive)
        self.endpoint.host = self.listen.host
        self.endpoint.tunnel_listener = self._tunnel_listener
        self.endpoint.external_ca = self.external_ca
        self.endpoint.on_formation = self.on_formation
        return self.endpoint

    def close(self) -> None:
        """Release the address of a node that never ran."""
        self._listener.close()
        if self._tunnel_listener is not None:
            self._tunnel_listener.close()
