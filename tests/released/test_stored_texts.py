"""The texts that serve as state are those that the releases store and compare."""

from pyswarm.model.rules import stored_texts

RELEASED = {
    "UNHEALTHY": "unhealthy",
    "UNHEALTHY_REASON": "dockerexec: unhealthy container",
    "NODE_LEFT": "node left the swarm",
    "NODE_RESTARTED": "node restarted",
    "NODE_UNFIT": "assigned node no longer meets constraints",
    "START_HUNG": "the start was given up",
    "HUNG_MARK": ".hung",
    "STALLED": "the pull made no progress",
    "NO_IMAGE": "No such image",
    "PULL_FAILED": "cannot pull image",
    "OUTPUT_LOST": "some output may be missing, because the node's disk is full or has failed",
    "INTERRUPTED": "stopped with its node",
    "WAITS_FOR_DRIVER": ": waiting for a secret driver",
    "STOPPING": "the node is stopping its tasks",
    "STOPPED": "the node was stopped",
    "RECONNECTING": 'Node moved to "unknown" state due to leadership change in cluster',
    "SILENT_MANAGER_MESSAGE": (
        'Node moved to "unknown" state due to leadership change in cluster, a'
        "nd has not answered the new leader"
    ),
    "EXITED": "task: non-zero exit",
    "OUT_OF_MEMORY": "out of memory",
    "PREEMPTED_BY": "preempted by ",
    "MESSAGE_GANG": "the gang needs room for all its tasks at once",
    "STICKY_WAIT": "the sticky slot waits for",
    "DATA_WAIT": "the data of its local volumes is on",
    "AUTOMATIC_ROLLBACK": "update rolled back",
    "LAST_GOOD_ROLLBACK": "manually requested rollback to the last good spec",
    "NOT_A_MANAGER": (
        "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster "
        "state. Please run this command on a manager node or promote the current node to a manager."
    ),
    "TOKEN_ERROR": "A valid join token is necessary to join this cluster",
}


def test_no_stored_text_is_reworded():
    assert {name: text for name, text in vars(stored_texts).items() if name.isupper()} == RELEASED
