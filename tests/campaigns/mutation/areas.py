"""The parts of the source whose rules the quick tests must protect, and the tests of each."""

from __future__ import annotations

from typing import NamedTuple


class Area(NamedTuple):
    """Glob patterns of files or folders, relative to the root of the checkout."""

    sources: tuple[str, ...]
    tests: tuple[str, ...]


def _area(sources: str, tests: str) -> Area:
    return Area(
        tuple(f"src/pyswarm/{pattern}" for pattern in sources.split()),
        tuple(f"tests/{pattern}" for pattern in tests.split()),
    )


AREAS = {
    "raft": _area(
        "raft raftnode", "unit/raft unit/raftnode scripts/raft e2e/raftnode/test_life_cycle.py"
    ),
    "storage": _area("storage", "unit/storage"),
    "locks": _area(
        """
        _core/node/coordination/locks.py _core/node/coordination/expiry.py _api/sdk/leases/locks.py
        """,
        """
        unit/**/test_lock*.py unit/_core/node/coordination/test_expir*.py
        unit/_core/node/coordination/test_fencing_tokens.py e2e/_api/sdk/leases/test_lock*.py
        e2e/_api/sdk/data/test_expiring_objects.py e2e/_api/sdk/leases/test_held_objects.py
        e2e/_api/sdk/test_stopped_loops.py e2e/_api/sdk/leases/test_clean_handover.py
        """,
    ),
    "ca": _area("ca secretstore", "unit/ca unit/secretstore"),
    "ipam": _area("ipam", "unit/ipam"),
    "scheduler": _area(
        "scheduler",
        """
        unit/scheduler unit/_core/orchestrator/test_job_lines.py
        unit/testing/test_plugin_mistakes.py unit/_core/node/test_memory_retention.py
        campaigns/judge
        """,
    ),
    "orchestrator": _area(
        "_core/orchestrator",
        """
        unit/_core/orchestrator scripts/updates e2e/_api/sdk/workloads/test_time_limits.py
        e2e/_api/sdk/workloads/test_deployment_outcomes.py e2e/_api/sdk/workloads/test_rollbacks.py
        e2e/_api/sdk/workloads/test_interrupted_updates.py e2e/_runtime/test_sick_nodes.py
        e2e/_api/sdk/workloads/test_local_volumes.py e2e/executors/test_pull_first.py
        e2e/_api/sdk/workloads/test_volume_data.py
        """,
    ),
    "backups": _area("_core/backups", "unit/_core/backups"),
    "leases": _area(
        """
        _core/node/coordination/partitions.py _api/sdk/leases/partitions.py
        _api/sdk/leases/singletons.py _api/sdk/leases/holds.py _api/sdk/leases/callbacks.py
        """,
        """
        unit/_core/node/coordination/test_lock_queues.py
        unit/_core/node/coordination/test_partition*.py unit/_api/sdk/leases/test_leased_*.py
        e2e/_api/sdk/leases/test_partitions.py e2e/_api/sdk/leases/test_held_objects.py
        e2e/_api/sdk/leases/test_callback_handover.py e2e/_api/sdk/leases/test_lock_endings.py
        e2e/_api/sdk/test_reported_causes.py e2e/_api/sdk/test_stopped_loops.py
        """,
    ),
    "permissions": _area(
        """
        _core/node/coordination/access.py _core/node/members/rights.py
        _core/node/coordination/credentials.py _api/control/permissions.py _api/control/guard.py
        """,
        """
        unit/_core/node/coordination/test_*grants*.py unit/_core/node/coordination/test_access*.py
        unit/_core/node/members/test_rights.py
        unit/_api/control e2e/_api/sdk/admin/test_credentials.py
        e2e/_api/sdk/admin/test_misused_credentials.py e2e/_api/sdk/admin/test_task_grants.py
        """,
    ),
    "dispatch": _area(
        """
        _core/dispatch/dispatcher.py _core/dispatch/session.py _core/dispatch/driven.py
        _core/agent/files.py _core/agent/context.py _runtime/plugins/secret_drivers.py
        """,
        """
        unit/_core/dispatch unit/_core/agent unit/_runtime/plugins/test_secret_driver*.py
        unit/_core/node/test_memory_retention.py
        """,
    ),
    "objects": _area(
        """
        _core/node/turns/turn.py _core/node/turns/chained_turns.py _core/node/handlers/batch.py
        _core/node/coordination/ownership.py
        _core/node/coordination/objects.py _core/store/transaction.py _api/sdk/data/transactions.py
        _api/sdk/data/object_removal.py
        """,
        """
        unit/_core/store unit/_core/node/turns/test_*turn*.py
        unit/_core/node/handlers/test_batch*.py
        unit/_core/node/**/test_*object*.py unit/_core/node/test_requests.py
        unit/_core/node/turns/test_sliced_decisions.py
        unit/_core/node/coordination/test_expiry_timers.py unit/_api/sdk/data
        e2e/_api/sdk/data/test_objects.py e2e/_api/sdk/data/test_object_apply.py
        e2e/_api/sdk/data/test_object_removal*.py e2e/_api/sdk/data/test_expiring_objects.py
        e2e/_api/sdk/data/test_case_sensitive_objects.py e2e/_api/sdk/data/test_ownership.py
        """,
    ),
}
