"""The storage format in which each feature began.

A gate of ``OLDEST_FORMAT`` or less is here only while code that reads stored data needs it.
:mod:`pyswarm.model.encoding.formats` explains the rules.
"""

STATED_FORMAT = 6  # the first format that stored data states; earlier data states format 1
CLOCKS_FORMAT = 7  # the storage format from which records describe corrections of the clock
RECORDS_FORMAT = 8  # from here on, a step of the clock moves records of rollbacks and of work too
SPLIT_FORMAT = 8  # the storage format that introduced parts and the journal
RESULTS_FORMAT = 12  # the format that stores the results of tasks
RUNS_FORMAT = 13  # from here on, updates continue the run of a job, and a job may have no limit
STICKY_VOLUMES_FORMAT = 13  # from here on, a slot waits for the node of its local volumes
LARGE_SUBNETS_FORMAT = 13  # from here on, a network without settings for its addresses gets a /20
ATTEMPTS_FORMAT = 13  # from here on, the leader keeps a tally of each slot's failures
JOB_CONDITIONS_FORMAT = 13  # from here on, a job's running task meets an explicit start condition
LASTING_PAUSE_FORMAT = 13  # from here on, a change that replaces no task resumes no failed update
DEPLOYED_VERSIONS_FORMAT = 13  # from here on, a stack's files can catch up with a rotation
KEPT_ROOM_FORMAT = 13  # from here on, a slot keeps its place under filters, and no forbidden room
BATCHES_FORMAT = 13  # from here on, requests share a forwarded message and a record
OBJECTS_FORMAT = 13  # from here on, new kinds are exact, writes keep a ttl, and shared things stay
