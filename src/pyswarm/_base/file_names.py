"""The names by which a directory with a swarm's private files is recognized.

The packages that create these files share them with ``code=``, which must never upload them.
"""

HOST_LOCK = "host.lock"  # in a daemon's state directory
TASKS_LOCK = "tasks.lock"  # in an executor's directory
STAGING_SUFFIX = ".part"  # ends the name of a backup that is still being written
STAGING_MARK = ".making"  # in such a backup
