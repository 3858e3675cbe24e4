"""The secrets and configs of this node's tasks, and the files in which tasks get them.

Payloads are kept in memory only, never in the task database. A task sees only what it refers to. A
relative target lies under ``/run/secrets`` for a secret and under ``/`` for a config. An absolute
one is used as it is, and ``..`` cannot leave the root.
"""

from pyswarm._core.agent.events import FileSource
from pyswarm.errors import TaskRejected
from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.session import Assignments, Dependency, Driven
from pyswarm.model.settings.references import (
    CONFIGS_ROOT,
    SECRETS_ROOT,
    Reference,
    reference_parts,
    references,
    target_path,
)
from pyswarm.model.states import EndCause


class Dependencies:
    """The secrets and configs that this node has now, by kind and id."""

    def __init__(self) -> None:
        self._by_key: dict[tuple[str, str], Dependency] = {}
        self._arrived: dict[tuple[str, str], Dependency] = {}  # those of incomplete assignments

    def note_part(self, part: Assignments) -> None:
        """Keep a part's payloads, so that a broken session does not lose them."""
        self._arrived |= {(one.kind, one.id): one for one in part.dependencies if not one.is_kept}

    def ids(self) -> tuple[str, ...]:
        """Return the ids of the payloads that the leader need not send again."""
        return tuple(id for kind, id in self._by_key | self._arrived if kind != "registry")

    def completed(self, message: Assignments) -> Assignments | None:
        """Add the payloads that the leader has left out. Return None if one is gone, which a
        delayed request for a session can cause."""
        if not any(one.is_kept for one in message.dependencies):
            return message
        known, dependencies = self._by_key | self._arrived, []
        for one in message.dependencies:
            if (source := known.get((one.kind, one.id)) if one.is_kept else one) is None:
                return None
            dependencies.append(replace(one, payload=source.payload, is_kept=False))
        return replace(message, dependencies=tuple(dependencies))

    def update(self, message: Assignments) -> None:
        """Apply a full set of assignments, or a difference."""
        self._arrived.clear()
        if message.full:
            self._by_key.clear()
        for key in message.removed_dependencies:
            self._by_key.pop((key[0], key[1]), None)
        for dependency in message.dependencies:
            self._by_key[dependency.kind, dependency.id] = dependency

    def find(self, kind: str, id: str, task_id: str) -> Dependency:
        """Return the secret or config for a task. For a driver's payload, this is a placeholder
        until the task's own has arrived."""
        dependency = self._by_key.get((kind, f"{id}.{task_id}")) or self._by_key.get((kind, id))
        if dependency is None:
            raise TaskRejected(f"{kind} {id} not found")
        if dependency.error and not isinstance(dependency.payload, Driven):
            details = {"cause": EndCause.DRIVER_OUTAGE} if dependency.is_outage else None
            raise TaskRejected(dependency.error, details=details)
        return dependency

    def keys(self) -> tuple[tuple[str, str], ...]:
        return tuple(self._by_key)

    def files_of(self, task: Task) -> tuple[FileSource, ...]:
        """Return the files that ``task`` needs. Raises :class:`TaskRejected` if one is missing."""
        files = [
            self._file(reference, task.id)
            for reference in references(task.spec)
            if reference_parts(reference).file
        ]
        # The registry credentials are sent like a file, but not written as one.
        if (credentials := self._by_key.get(("registry", task.id))) is not None:
            files.append(FileSource("registry", task.id, "", "", credentials.payload))
        return tuple(files)

    def _file(self, ref: Reference, task_id: str) -> FileSource:
        kind, id, name, file = reference_parts(ref)
        dependency = self.find(kind, id, task_id)
        path = target_path(SECRETS_ROOT if kind == "secret" else CONFIGS_ROOT, file)
        if path == "/":
            raise TaskRejected(f"{kind} {name}: invalid target file name provided")
        settings = (ref.uid, ref.gid, ref.mode, dependency.templating, dependency.first_name)
        return FileSource(kind, id, name, path, dependency.payload, *settings)
