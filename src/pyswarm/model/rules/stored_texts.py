"""Messages that are also state: nodes store or send them, and other releases compare them.

Never reword one. To show better words, translate it in ``orchestrator/event_messages.py``. Only
``causes.py`` reads them. Give a new state a field instead of a text.
"""

UNHEALTHY = "unhealthy"
"""The status message of a running task that failed its health check and is being stopped."""

UNHEALTHY_REASON = "dockerexec: unhealthy container"
"""The error of a task that was ended because it was unhealthy."""

NODE_LEFT = "node left the swarm"
"""The message of a node that is down because it has left on purpose."""

NODE_RESTARTED = "node restarted"
"""The error of a task that did not survive a restart of its node."""

NODE_UNFIT = "assigned node no longer meets constraints"
"""The error of a task that was rejected because its node changed."""

START_HUNG = "the start was given up"
"""The beginning of the error of a task that never ran, because a call of its executor hung."""

HUNG_MARK = ".hung"
"""A part of the task id in the extra ``Task.failures`` that a start adds if it hangs."""

STALLED = "the pull made no progress"
"""A part of the error of a task whose pull was given up."""

NO_IMAGE, PULL_FAILED = "No such image", "cannot pull image"
"""The beginnings of the errors for which an image or its registry is to blame, and not the node."""

OUTPUT_LOST = "some output may be missing, because the node's disk is full or has failed"
"""The note in the status message of a task that has ended with an incomplete log."""

INTERRUPTED = "stopped with its node"
"""The saved message of a task that its node stopped in order to shut down."""

WAITS_FOR_DRIVER = ": waiting for a secret driver"
"""What follows the step in the status message of a task that waits for payloads. It makes the
leader fetch them, so it is part of the protocol."""

STOPPING = "the node is stopping its tasks"
STOPPED = "the node was stopped"
"""The messages of a disconnected node. If ``STOPPED`` follows ``STOPPING``, its tasks have ended. A
node whose tasks live on reports only ``STOPPED``."""

RECONNECTING = 'Node moved to "unknown" state due to leadership change in cluster'
"""The message of a node that a new leader has not heard from yet, and expects to reconnect."""

SILENT_MANAGER_MESSAGE = f"{RECONNECTING}, and has not answered the new leader"
"""The status message of a manager whose failure may have caused the election. Such a manager gets
no new tasks."""

EXITED = "task: non-zero exit"
"""The beginning of the error of a task whose program has failed."""

OUT_OF_MEMORY = "out of memory"
"""The reason for the exit of a program that was killed at its memory limit."""

PREEMPTED_BY = "preempted by "
"""The error of a preempted task, before the name of the service that took its room."""

MESSAGE_GANG = "the gang needs room for all its tasks at once"
STICKY_WAIT = "the sticky slot waits for"
DATA_WAIT = "the data of its local volumes is on"
"""Parts of the scheduler's reason for a pending task."""

AUTOMATIC_ROLLBACK = "update rolled back"
"""How Docker begins the message of a rollback that a failure has started."""

LAST_GOOD_ROLLBACK = "manually requested rollback to the last good spec"
"""The message of a rollback that goes on to a safer spec if its target fails."""

NOT_A_MANAGER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. "
    "Please run this command on a manager node or promote the current node to a manager."
)
"""Docker's error for a call that needs a manager."""

TOKEN_ERROR = "A valid join token is necessary to join this cluster"
"""Docker's error for a join with a wrong or outdated token."""
