"""Internal: a client of the Engine API, without sockets: it presents a Docker swarm as a pyswarm
swarm.

:mod:`.mirror` makes a store out of an engine's answers, :mod:`.read_set` finds which answers a
query needs, and :mod:`.calls` turns requests into calls of the API.
"""

from pyswarm._core.docker_api.client.calls import (
    Call as Call,
    call_for as call_for,
    comparison_call as comparison_call,
    is_same_service as is_same_service,
    job_stopping_call as job_stopping_call,
)
from pyswarm._core.docker_api.client.mirror import Mirror as Mirror
from pyswarm._core.docker_api.client.read_set import (
    EVERYTHING as EVERYTHING,
    NeedsWholeSwarm as NeedsWholeSwarm,
    RecordingReader as RecordingReader,
    SwarmPart as SwarmPart,
    parts_to_fetch as parts_to_fetch,
)
from pyswarm._core.docker_api.client.refusals import error_from_response as error_from_response
from pyswarm._core.docker_api.client.secret_digests import (
    DIGEST_LABEL as DIGEST_LABEL,
    has_matching_digest as has_matching_digest,
)
from pyswarm._core.docker_api.client.versions import (
    adapt_to_version as adapt_to_version,
    has_kind as has_kind,
)
