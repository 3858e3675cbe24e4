"""The names by which a directory with a swarm's private files is recognized.

The packages that create these files share them with ``code=``, which must never upload them.
"""

import re

HOST_LOCK = "host.lock"  # in a daemon's state directory
TASKS_LOCK = "tasks.lock"  # in an executor's directory
STAGING_SUFFIX = ".part"  # ends the name of a backup that is still being written
STAGING_MARK = ".making"  # in such a backup

NODE_FILES: dict[str, re.Pattern[str]] = {
    "certificates": re.compile(
        r"(swarm-(root|coming)-ca\.crt|\.?swarm-node\.(crt|key)|roots-as-of)(\.tmp)?"
    ),
    "raft": re.compile(
        r"(manifest|dropped|instance|[0-9a-f]{16}(\.wal|-[0-9a-f]{16}\.snap))(\.tmp)?"
    ),
}
"""The node's files in the subdirectories of its state directory. Others belong to the user."""
