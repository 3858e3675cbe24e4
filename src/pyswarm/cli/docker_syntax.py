"""Parses the docker CLI's syntax for host entries and environment variables."""

from __future__ import annotations

import os

from pyswarm.model.parse import parse_host

HELP = {
    "healthcheck": "A shell command that succeeds while the task is healthy.",
    "health_interval": "The time between two health checks (default: 30s).",
    "health_timeout": "How long one health check may take (default: 30s).",
    "health_retries": "Failures in a row before a task is unhealthy (default: 3).",
    "health_start_period": "For how long after a task's start failures do not count.",
    "health_start_interval": "The time between two health checks during the start period.",
    "env_secrets": "A variable whose value comes from a secret: VARIABLE=SECRET.",
    "log_options": "An option of the log driver, such as max-size=10m.",
    "pause_after": "Pause updates after this many replicas, until `service resume` or `rollback`.",
    "workdir": "The working directory.",
    "cap_add": "A Linux capability to add.",
    "cap_drop": "A Linux capability to drop.",
    "label_add": "A label of the service.",
    "env_add": "An environment variable: NAME=VALUE, or NAME for its value in this shell.",
    "generic_resource_add": "Another resource that each task reserves, such as gpu=1.",
    "host_add": "An entry of /etc/hosts: NAME:ADDRESS.",
    "mount_add": "A mount: SOURCE:TARGET[:ro], or type=bind,source=DIR,target=DIR[,readonly].",
    "publish_add": "A published port: 8080:80, 53/udp, or published=8080,target=80,mode=host.",
    "secret_add": "A secret that tasks receive as a file: NAME, or source=NAME,target=FILE.",
    "config_add": "A config that tasks receive as a file: NAME, or source=NAME,target=FILE.",
    "network_add": "A network that tasks are attached to.",
}
"""Help texts that replace a service keyword's docstring, where that would not suit the flag."""


def host_entry(text: str) -> str:
    """Convert ``NAME:ADDRESS`` or ``NAME=ADDRESS`` to a line of ``/etc/hosts``. A name alone, which
    only a removal accepts, is returned unchanged."""
    return parse_host(text) if ":" in text or "=" in text else text


def variable(text: str) -> str:
    """Expand ``NAME`` to ``NAME=VALUE`` if this process's environment has that variable. Any other
    string is returned unchanged."""
    return f"{text}={os.environ[text]}" if "=" not in text and text in os.environ else text


def env_file(path: str) -> list[str]:
    """Return the variables of a file as ``NAME=VALUE``. As in Docker, values are literal. A line
    with only a name takes its value from this process's environment, and is skipped if the variable
    is not set there."""
    from pyswarm._base.document.reader import SIZE_MAX
    from pyswarm.compose.envfiles import literal_variables

    with open(path, "rb") as file:
        variables = literal_variables(file.read(SIZE_MAX + 1), path, "write NAME=VALUE")
    values = {
        name: os.environ.get(name) if value is None else value for name, value in variables.items()
    }
    return [f"{name}={value}" for name, value in values.items() if value is not None]
