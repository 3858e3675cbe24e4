"""Internal: the DNS server of a node, through which its tasks resolve both swarm names and external
names.

``messages`` parses queries and encodes responses, ``resolvconf`` reads the host's resolver
configuration, ``forwarder`` forwards queries to the host's servers, and ``server`` answers on the
sockets that it is given. ``places`` limits the sockets that its clients take, and ``datagrams``
lets queries share them.
"""

from pyswarm._io.dataplane.dns.forwarder import Forwarder as Forwarder
from pyswarm._io.dataplane.dns.resolvconf import ResolvConf as ResolvConf, ResolvFile as ResolvFile
from pyswarm._io.dataplane.dns.server import NameServer as NameServer
