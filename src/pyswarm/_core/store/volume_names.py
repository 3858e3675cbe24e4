"""The names of local volumes, which templates can make depend on the service and the slot."""

from pyswarm.errors import TemplateError
from pyswarm.model.objects import Service, Task
from pyswarm.model.settings.policies import needed_volumes
from pyswarm.model.specs import ReplicatedJob
from pyswarm.templating import expand
from pyswarm.templating.task import context

SLOTS_COMPARED = 100  # services that share a name do so in their first slots too
_ANY_NODE = ("{{.Node.ID}}", "{{.Node.Hostname}}", "{{.Node.Architecture}}", "{{.Node.OS}}")


def volume_name(source: str, user: Service | Task, slot: int | None) -> str:
    """Return the volume that a mount's source names in a slot, which is None in a global service.
    Placeholders for the node remain, since the name must be the same for every node."""
    if "{{" not in source:
        return source
    if isinstance(user, Task):
        service = (user.service_id, user.service_name, user.service_labels)
    else:
        service = (user.id, user.spec.name, user.spec.labels)
    task = ("", "", _ANY_NODE[0] if slot is None else str(slot))
    try:
        return expand(source, context(service=service, node=_ANY_NODE, task=task))
    except TemplateError:  # the task fails with this error
        return source


def needed_names(service: Service) -> dict[str, str]:
    """Return the local volumes whose data a service needs, each with the source that names it."""
    first, count = int(not isinstance(service.spec.mode, ReplicatedJob)), service.replicas
    slots = [None] if count is None else range(first, first + min(count or 1, SLOTS_COMPARED))
    return {
        volume_name(source, service, slot): source
        for source in needed_volumes(service.spec)
        if ".Node." not in source  # it is meant to differ between nodes
        for slot in (slots if ".Task" in source else slots[:1])
    }
