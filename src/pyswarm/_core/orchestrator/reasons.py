"""The reasons for which reconcilers write, as codes with arguments.

Each change has a :class:`~pyswarm._base.machine.Reason`. Programs compare its code;
:func:`sentence` turns code and arguments into text for display.
"""

from pyswarm._base.machine import Reason

CODES: dict[str, str] = {
    # replicated, global and job services
    "replica-missing": "replica {0} is missing",
    "scaled": "from {0} to {1} replicas: {2}",
    "scale-down": "the service has more than its {0} replicas",
    "slot-dead": "replica {0} has no task",
    "node-joined": "node {0} should run a task of this global service",
    "node-unfit": "its node ({0}) is down, drained, gone or does not meet the constraints",
    "spec-outdated": "the service's update has made it obsolete",
    "job-slot-free": "iteration {0} of the job has work left",
    "job-iteration-old": "iteration {0} of the job has begun",
    "job-cancelled": "the job was cancelled",
    "job-slot-done": "another task of its slot has completed",
    "job-updated": "the job has new settings for its tasks without a node",
    "job-throttled": "the job may run only {0} tasks at a time",
    "job-ended": "the task with which the job's run ended was deleted",
    "job-expired": "the job ended {0} ago",
    "time-limit": "it has exceeded its time limit of {0}",
    "schedule-due": "run {0} of the job is due by its schedule",
    "schedule-busy": "an earlier run is still in progress: {0} missed",
    "schedule-anew": "the clock was set back by more than a day: the schedule starts over",
    "schedule-late": "the swarm had no leader when runs were due: {0} missed",
    # updates
    "update-again": "node {0} was left out, and its task has an earlier spec",
    "update-needless": "task {0} is up to date again, and stays",
    "update-started": "{0} replicas differ from the service's spec",
    "update-slot": "the service's update has reached it",
    "update-old-task": "a newer task takes over",
    "superseded": "another task replaces the slot's task instead",
    "update-progress": "task {0} failed under the update",
    "update-paused": "task {0} failed or ended early",
    "update-held": "the update is to pause after its first {0} slots",
    "update-behind": "{0} replicas keep an earlier spec, because their new tasks failed",
    "update-rolled-back": "task {0} failed or ended early",
    "spec-judged": "task {0} of an earlier spec has ended",
    "update-completed": "all replicas are done, and the last monitor period is over",
    "image-pulled": "the old task's node has pulled its image",
    # restarts
    "failed-starts": "the list of services that cannot start there has changed",
    "task-ended": "the task ended: {0}",
    "node-lost": "its node ({0}) is down, drained or gone",
    "restart": "it replaces a task that ended",
    "retry": "it replaces a task that failed: {0} times in a row, next try in {1} s",
    "first-start": "the services that it waited for are ready",
    "start": "the task before it has stopped, and the restart delay is over",
    "no-other-node": "the task finds no node that its slot has not tried, so it may use any",
    "probation-passed": "the task has run for the monitor period, and counts as available again",
    # moves
    "drained": "its node ({0}) is drained; the task there runs until this one does",
    "rebalanced": "a rebalance takes it from node {0}; the task there runs until this one does",
    "moved": "its successor runs on node {0}",
    "move-dropped": "node {0} was paused or tainted, so it keeps its tasks",
    "move-failed": "the rebalance ended, as {0}.{1} could not move",
    # reaping
    "service-removed": "the service is gone",
    "reaped": "it has stopped and is no longer needed",
    "history": "only the latest {0} tasks of a replica are kept",
    "orphaned": "its node ({0}) has been down too long",
    "node-removed": "its node ({0}) was removed",
    "version-retired": "an update may have to return to this version",
    "version-restored": "the update that replaced this version has failed or is rolled back",
    "version-proved": "no update can return to this version any more",
    "code-unused": "no service or task has this code any more",
    # controllers
    "reconciled": "its controller has reported a status",
    "reconcile-failed": "its controller failed: {0}",
    "reconcile-slow": "a call of its controller has been running for {0} s",
    "owner-awaited": "its owner was removed, and a new {0} would inherit it",
    "owner-finalized": "a finalizer has saved it, so it outlives its owner",
    "owner-shared": "another object uses it too, so it outlives its first owner",
    "owner-inherited": "it was inherited by the new {0}",
    "owner-removed": "the object that owned it ({0}) was removed",
    # allocation
    "network-allocated": "the network has its subnet",
    "subnets-refused": "the network has no subnet: {0}",
    "subnets-due": "the IPAM driver {0} must release the subnets of a removed network",
    "subnets-released": "the IPAM driver has released the subnets of a removed network",
    "endpoint-allocated": "the service has its addresses and ports",
    "addressed": "the task has its addresses",
    "secret-due": "the keys of encrypted networks are rotated every 12 hours",
    "balancer-address": "the node's tasks use these networks",
    # placement
    "placed": "the scheduler chose the node",
    "confirmed": "the task can run on the node it was created for",
    "unplaced": "no node can take the task, for the reason given",
    "never-placed": "the task was to be shut down before it had a node",
    "evicted": "{0}",
    "requeued": "it replaces a task that was evicted",
    "gang-restored": "the gang gets its lost members back before its update continues",
    "local-volumes": "a local volume has data on another node now",
    "sticky": "its slots have nodes to return to",
    "unfit": "its node ({0}) no longer fits it",
    # failures of the reconcilers
    "set-aside": "the service is set aside, because reconciling it failed: {0}",
    "resumed": "the service can be reconciled again",
    # cluster time
    "clock-resumed": "the swarm took the time from the clocks of its managers",
    "clock-step": "the time was corrected by {0} s, to match the clocks of most managers",
    # locks
    "lock-granted": "the lock was granted",
    "lock-awaited": "the caller waits for the lock, behind {0} in the queue",
    "object-deadline": "its deadline has passed",
    "object-expired": "it was not renewed within its ttl of {0} s",
    "lock-renewed": "the lease was renewed",
    "lock-released": "the holder released the lock",
    "lock-revoked": "an operator released the lock",
    "lock-orphaned": "the lease of lock {0}, under which the job was started, has ended",
    "lock-abandoned": "the caller stopped waiting for the lock",
    "lock-expired": "the lease was not renewed for {0} s",
    "tokens-advanced": "further fencing tokens were made greater than those of a released lock",
    "partitions-assigned": "the holder's share of the partitions changed",
    "partition-failed": "the function of a partition raised {0}",
    "singleton-failed": "the singleton's function raised {0}",
    "work-recorded": "the failures or the vacancy of the work under a lock were recorded",
    # plug-ins
    "plugins": "the managers' plug-ins are now [{0}]",
    # swarms of Docker engines
    "seen": "reported by the engine",
    # certificates
    "certificate-due": "the swarm's root is being replaced",
    "certificate-issued": "the node has its certificate",
    "root-rotated": "every node has a certificate of the next root",
}
"""The message for each code; ``{0}`` is the first argument."""

_FOR_ONE = {
    "scale-down": "the service should have only one replica",
    "update-started": "one replica differs from the service's spec",
    "update-held": "the update is to pause after its first slot",
    "update-behind": "one replica keeps an earlier spec, because its new task failed",
    "history": "only the latest task of a replica is kept",
}
# In `CODES`, these phrases take the ID of a node, a task or an owner.
_WITHOUT_IDS = {" ({0})": "", "node {0}": "a node", "task {0}": "a task"}


def because(code: str, *args: str | int | float) -> Reason:
    """Create a reason from a code in ``CODES`` and its arguments."""
    assert code in CODES, f"unknown reason {code}"
    return Reason(code, args)


def sentence(reason: Reason) -> str:
    """Return the text of a reason; ``str(reason)`` if the code is unknown."""
    text = CODES.get(reason.code)
    return str(reason) if text is None else text.format(*reason.args)


def plain_sentence(reason: Reason) -> str:
    """Return the text of a reason for people, to whom an ID says nothing."""
    if reason.code in _FOR_ONE and reason.args == (1,):
        return _FOR_ONE[reason.code]
    if (text := CODES.get(reason.code)) is None:
        return str(reason)
    for phrase, replacement in _WITHOUT_IDS.items():
        text = text.replace(phrase, replacement)
    return text.format(*reason.args)
