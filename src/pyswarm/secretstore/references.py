"""Checks of the references to secrets and configs in a service's spec.

A reference names its object by id *and* name, and the file that the task gets. Two references of
one kind must not have the same file. A secret and a config may, since their default directories
differ. A config can also be for the runtime (a credential spec) instead of a file. The order of the
checks and the messages are SwarmKit's (``controlapi/service.go``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pyswarm.errors import InvalidArgument
from pyswarm.model.objects import Config, Secret
from pyswarm.model.settings.references import Reference, check_account, check_files, reference_parts
from pyswarm.model.specs import TaskSpec
from pyswarm.secretstore.rules import Kind

Lookup = Callable[[Kind, str], Secret | Config | None]
"""``lookup(kind, id)`` returns the object, or None."""


def check_references(spec: TaskSpec, lookup: Lookup) -> None:
    """Raise ``InvalidArgument`` if a reference in ``spec`` is malformed, has the same target file
    as another reference, or names a missing object."""
    container = spec.container
    if container is None:
        return
    if not (container.secrets or container.configs or container.privileges):
        return
    check_files("secret", container.secrets)
    check_files("config", container.configs)
    check_account(container)
    check_existence("secret", container.secrets, lookup)
    check_existence("config", container.configs, lookup)


def check_existence(kind: Kind, references: Iterable[Reference], lookup: Lookup) -> None:
    """Check that every object exists with that id and name."""
    missing: list[str] = []
    for reference in references:
        _, id, name, _ = reference_parts(reference)
        obj = lookup(kind, id)
        if obj is None or obj.spec.name != name:
            missing.append(name)
    if missing:
        word = kind if len(missing) == 1 else f"{kind}s"
        raise InvalidArgument(
            f"{word} not found: {', '.join(missing)}", details={"kind": kind, "names": missing}
        )
