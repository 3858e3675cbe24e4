"""Internal: a client of the Engine API, without sockets: it presents a Docker swarm as a pyswarm
swarm.

:mod:`.mirror` makes a store out of an engine's answers, :mod:`.read_set` finds which answers a
query needs, and :mod:`.calls` turns requests into calls of the API.
"""

from pyswarm.docker.api.client.calls import (
    Call as Call,
    call_for as call_for,
    comparison as comparison,
)
from pyswarm.docker.api.client.mirror import Mirror as Mirror
from pyswarm.docker.api.client.read_set import (
    EVERYTHING as EVERYTHING,
    Look as Look,
    NeedsAll as NeedsAll,
    Watched as Watched,
    uncovered as uncovered,
)
from pyswarm.docker.api.client.refusals import refusal as refusal
from pyswarm.docker.api.client.secret_digests import MARK as MARK, is_marked as is_marked
from pyswarm.docker.api.client.versions import has_kind as has_kind, in_version as in_version
