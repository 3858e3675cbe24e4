"""Internal: the leader's end of the sessions with agents: heartbeats, assignments and status
reports.

Only the leader has sessions. ``session`` is the session of one node; ``dispatcher`` has all of
them.
"""

from pyswarm.dispatch.dispatcher import Dispatcher as Dispatcher, ToNode as ToNode
from pyswarm.dispatch.session import Session as Session
