"""Tracks the services, objects and locks that may have a problem, so that a health check need not
read the others.

At first everything is a suspect. A check clears whatever is healthy and cannot become unhealthy by
the passing of time alone, and a commit makes a suspect of whatever it changes. The cost of a check
therefore follows the problems and the changes since the previous check. A service that stays a
suspect keeps its report, until it or a node changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from pyswarm._base.steps import Steps
from pyswarm._core.orchestrator.diagnosis import node_problem
from pyswarm.model.settings.replicas import replica_policy

if TYPE_CHECKING:
    from pyswarm._core.store import Commit, Store
    from pyswarm.model import Lock, Node, Resource


class Suspects:
    """The suspects in one store. Use it in the node's loop."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # By kind, the id of each suspect, with the version at which it last became one.
        self._ids: dict[str, dict[str, int]] = {
            kind: dict.fromkeys([obj.id for obj in store.all(kind)], 0)
            for kind in ("service", "resource", "lock")
        }
        self._ids["node"] = {}
        self._nodes: list[Node] | None = None  # until a node changes
        self._controlled: dict[str, bool] = {}  # the kinds of which a controller has seen an object
        self._has_read_objects = False
        self._reports: dict[str, tuple[int, Any]] = {}  # by service, with the version they are of
        self._reports_since = 0  # older reports are outdated

    def on_commit(self, commit: Commit) -> None:
        """Follow a commit that the store has applied."""
        for kind, old, new, _ in commit.changes:
            if kind == "task":
                self._suspect_service((new or old).service_id)
            elif kind == "swarm":  # a correction of the clock moves the times of all objects
                self._reports_since = commit.version
            elif kind in self._ids:
                if kind == "node":
                    self._nodes, self._reports_since = None, commit.version
                if new is None:
                    self._reports.pop(old.id, None)
                    self._ids[kind].pop(old.id, None)
                else:
                    self._ids[kind][new.id] = commit.version

    def _suspect_service(self, id: str) -> None:
        if self._store.get("service", id) is not None:
            self._ids["service"][id] = self._store.version

    def nodes(self) -> list[Node]:
        """Return the managers, the replicas, and the nodes that have a problem."""
        if self._nodes is None:
            self._nodes = [
                node
                for node in self._store.nodes()
                if node.manager or replica_policy(node.description) or node_problem(node)
            ]
        return self._nodes

    def service_ids(self) -> list[str]:
        """Return the ids of the suspect services. The caller examines them in steps, and then calls
        :meth:`clear_services`."""
        store, suspects = self._store, self._ids["service"]
        tasks = [task for id in self._ids["node"] for task in store.select("task", "node", id)]
        for id in {task.service_id: None for task in tasks}:
            self._suspect_service(id)
        self._ids["node"] = {}
        return list(suspects)

    def reports(self) -> dict[str, Any]:
        """Return what :meth:`keep_report` was given for each service, unless it is outdated."""
        changed_at, since = self._ids["service"], self._reports_since
        return {
            id: report
            for id, (version, report) in self._reports.items()
            if version >= since and version >= changed_at[id]
        }

    def keep_report(self, id: str, version: int, report: Any) -> None:
        """Remember the result of examining a suspect service at ``version``."""
        if id in self._ids["service"]:
            self._reports[id] = version, report

    def clear_services(self, ids: Iterable[str], version: int) -> None:
        """Clear services that were healthy at ``version``, unless they have changed since."""
        suspects = self._ids["service"]
        cleared = {id: None for id in ids if suspects.get(id, 0) <= version}
        # Iterating over a dict takes time for its deleted keys too, so a new one is built.
        self._ids["service"] = {id: at for id, at in suspects.items() if id not in cleared}
        self._reports = {id: kept for id, kept in self._reports.items() if id not in cleared}

    def locks(self) -> list[Lock]:
        """Return the locks whose functions ignore their cancellation."""
        locks = [lock for id in self._ids["lock"] if (lock := self._store.get("lock", id)).overdue]
        self._ids["lock"] = {lock.id: lock.version for lock in locks}
        return locks

    def clear_first_objects(self) -> Steps[None]:
        """Spare the first call of :meth:`objects` from reading every object. This yields before
        each object, and the store may change meanwhile."""
        suspects, needed = self._ids["resource"], dict[str, bool]()
        for is_clearing in False, True:  # the first pass finds the kinds that have a controller
            for id in list(suspects):
                yield None
                if self._has_read_objects:
                    return
                if suspects.get(id) != 0:  # it has changed since
                    continue
                resource = self._store.get("resource", id)
                is_controlled = resource.spec.kind in self._controlled
                if is_clearing and not (id in needed or _is_suspect(resource, is_controlled)):
                    del suspects[id]
                elif resource.observed_generation and not is_controlled:
                    needed[id] = self._controlled[resource.spec.kind] = True

    def objects(self) -> list[Resource]:
        """Return the objects that fail, hang or wait for their controller, oldest first. For each
        kind that a controller has worked on, the result also has an object that shows this."""
        self._has_read_objects = True
        by_kind: dict[str, list[Resource]] = {kind: [] for kind in self._controlled}
        for id in self._ids["resource"]:
            resource = self._store.get("resource", id)
            by_kind.setdefault(resource.spec.kind, []).append(resource)
        objects = [one for kind in by_kind for one in self._suspects_of_kind(kind, by_kind[kind])]
        self._ids["resource"] = {resource.id: resource.version for resource in objects}
        return sorted(objects, key=lambda resource: (resource.created_at, resource.spec.name))

    def _suspects_of_kind(self, kind: str, objects: list[Resource]) -> list[Resource]:
        """Objects of a kind without a controller wait for nothing. If the kind has gained its first
        observed object, or may have lost its last, all its objects are therefore read again."""
        was_controlled = self._controlled.pop(kind, False)
        if was_controlled != any(resource.observed_generation for resource in objects):
            objects = self._store.select("resource", "kind", kind)
        observed = next((one for one in reversed(objects) if one.observed_generation), None)
        if observed is not None:
            self._controlled[kind] = True
        return [one for one in objects if one is observed or _is_suspect(one, observed is not None)]


def _is_suspect(resource: Resource, is_controlled: bool) -> bool:
    is_waiting = is_controlled and resource.observed_generation != resource.generation
    return bool(resource.error or resource.pending_delete or resource.running_since or is_waiting)
