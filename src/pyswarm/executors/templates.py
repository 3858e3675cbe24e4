"""Fills in secrets and configs that are templates, on the node that runs the task.

Such a file may include others of the same task, by their target; included text is not expanded
again. The result stays in memory, as every secret and config does.
"""

from __future__ import annotations

from collections.abc import Iterable

from pyswarm._core.agent import FileSource, TaskContext, TaskRejected
from pyswarm._core.agent.context import parse_environment
from pyswarm.executors.env_secrets import secret_variables
from pyswarm.model.objects import NodeDescription
from pyswarm.model.settings.references import (
    CONFIGS_ROOT,
    SECRETS_ROOT,
    reference_parts,
    target_path,
)
from pyswarm.templating import TemplateError
from pyswarm.templating.task import expand_payload, task_context, without_source


def expand_file(source: FileSource, data: bytes, context: TaskContext) -> bytes:
    """Return the payload of ``source``, expanded for its task.

    Raises :class:`TaskRejected`, naming the secret or config, for a template that fails.
    """
    container = context.container
    secrets = [reference_parts(ref).file for ref in container.secrets]
    configs = [reference_parts(ref).file for ref in container.configs if not ref.runtime]
    node = NodeDescription(context.hostname, context.platform)
    try:
        return expand_payload(
            data,
            source.templating,
            task_context(context.task, node),
            secrets=_payloads(context, SECRETS_ROOT, secrets),
            configs=_payloads(context, CONFIGS_ROOT, configs),
            env=parse_environment(container.env) | secret_variables(context),
        )
    except TemplateError as error:
        message = f"failed to expand templated {source.kind} {source.id}"
        shown = without_source(error) if source.kind == "secret" else error
        raise TaskRejected(f"{message}: {shown.message}", hint=shown.hint) from None


def _payloads(context: TaskContext, root: str, targets: Iterable[str]) -> dict[str, bytes]:
    return {target: context.files[target_path(root, target)].data for target in targets}
