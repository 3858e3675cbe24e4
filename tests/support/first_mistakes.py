"""Mistakes of a new user, and the errors that they get from every kind of cluster."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from pyswarm import InvalidArgument, LocalSwarm, service_spec
from pyswarm.errors import UnknownKeyword

MISTAKES = [
    ("Services.create", "replica", "replicas", lambda c, w, **k: c.services.create("a", **k)),
    ("Services.list", "lable", "label", lambda c, w, **k: c.services.list(**k)),
    ("Tasks.list", "services", "service", lambda c, w, **k: c.tasks.list(**k)),
    ("Secrets.create", "lables", "labels", lambda c, w, **k: c.secrets.create("a", b"b", **k)),
    ("Networks.create", "subnets", "subnet", lambda c, w, **k: c.networks.create("a", **k)),
    ("ServiceHandle.update", "env_remove", "env_rm", lambda c, w, **k: w.update(**k)),
    ("ServiceHandle.logs", "folow", "follow", lambda c, w, **k: w.logs(**k)),
    ("ServiceHandle.wait_converged", "timout", "timeout", lambda c, w, **k: w.wait_converged(**k)),
    ("NodeHandle.update", "role", "desired_role", lambda c, w, **k: c.node.update(**k)),
    ("Cluster.update", "auto_lock", "autolock", lambda c, w, **k: c.update(**k)),
    ("Cluster.events", "kind", "kinds", lambda c, w, **k: c.events(**k)),
    ("Cluster.autoscale", "cool_down", "cooldown", lambda c, w, **k: c.autoscale(w, max=2, **k)),
    ("Cluster.init", "statedir", "state_dir", lambda c, w, **k: type(c).init(**k)),
    ("Cluster.join", "listen", "listen_addr", lambda c, w, **k: type(c).join("a", "t", **k)),
    ("Cluster.open", "unlockkey", "unlock_key", lambda c, w, **k: type(c).open("d", **k)),
    ("LocalSwarm", "worker", "workers", lambda c, w, **k: LocalSwarm(**k)),
    ("service_spec", "imgae", "image", lambda c, w, **k: service_spec("a", **k)),
]


def message(method: str, wrong: str, right: str) -> str:
    return re.escape(
        f"{method}() got an unexpected keyword argument {wrong!r}. Did you mean {right!r}?"
    )


async def check_first_mistakes(cluster: Any) -> None:
    web = await cluster.services.create("web", replicas=0, command=[Path("/bin/sleep"), "9"])
    assert web.spec.task.container.command == ("/bin/sleep", "9")
    with pytest.raises(InvalidArgument, match=r"command\[1\] must be a string, not 99"):
        await cluster.services.create("nap", command=["sleep", 99])
    for method, wrong, right, call in MISTAKES:
        with pytest.raises(UnknownKeyword, match=message(method, wrong, right)):
            await call(cluster, web, **{wrong: 1})
