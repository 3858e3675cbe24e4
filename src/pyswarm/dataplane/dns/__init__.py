"""Internal: the DNS server of a node, by which its tasks resolve each other's names and all others.

``messages`` parses questions and writes answers, ``resolvconf`` reads the host's resolver
configuration, ``forwarder`` forwards questions to the host's servers, and ``server`` answers at the
sockets that it is given.
"""

from pyswarm.dataplane.dns.forwarder import Forwarder as Forwarder
from pyswarm.dataplane.dns.resolvconf import ResolvConf as ResolvConf, ResolvFile as ResolvFile
from pyswarm.dataplane.dns.server import NameServer as NameServer
