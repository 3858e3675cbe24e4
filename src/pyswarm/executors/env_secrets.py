"""Turns a task's secrets into variables, on its node (see
:mod:`pyswarm.model.settings.env_secrets`).

Values are checked here, because the errors of kernels and container engines may quote them.
"""

from __future__ import annotations

import re

import attrs

from pyswarm._core.agent import TaskContext, TaskFile, TaskRejected
from pyswarm.model.settings.env_secrets import NAMES_VARIABLE, env_secrets_of

VARIABLE_BYTES_MAX = 128 * 1024 - 1  # Linux starts no program with a longer ``NAME=value``

_ONE_LINE = re.compile(r"([^\r\n]*)\r?\n")


def secret_variables(task: TaskContext) -> dict[str, str]:
    """Return the variables that the task's secrets set. Raises :class:`TaskRejected`."""
    secrets = env_secrets_of(task.container)
    return {name: _value(name, task.files[secret.target]) for name, secret in secrets.items()}


def with_secret_variables(task: TaskContext) -> TaskContext:
    """Return the task with its secret variables in ``env``, and without files for them."""
    if not (variables := secret_variables(task)):
        return task
    targets = {secret.target for secret in env_secrets_of(task.container).values()}
    return attrs.evolve(
        task,
        env={**task.env, **variables, NAMES_VARIABLE: ",".join(variables)},
        files={path: file for path, file in task.files.items() if path not in targets},
    )


def _value(name: str, secret: TaskFile) -> str:
    try:
        text = secret.data.decode("utf-8-sig")
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        problem = "it must be UTF-8 text without NUL bytes"
    elif len(name) + len("=") + len(secret.data) > VARIABLE_BYTES_MAX:
        problem = "a variable holds less than 128 KiB"
    else:
        # Editors and `echo` end a token with a line break, whereas a PEM key needs its last one.
        return line[1] if (line := _ONE_LINE.fullmatch(text)) else text
    raise TaskRejected(
        f"secret {secret.name} cannot be the variable {name}: {problem}",
        hint="give it to the task as a file, with secrets=",
    )
