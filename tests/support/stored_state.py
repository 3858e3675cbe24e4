"""Stored objects for the tests of rules, and a store that runs requests within a scope."""

from types import GeneratorType

import attrs

from pyswarm._base.machine import Caller
from pyswarm._core.node.coordination.access import Access, find_access, run_limited
from pyswarm._core.node.handlers import control
from pyswarm.model import Config, ConfigSpec, Grants, Resource, ResourceSpec
from pyswarm.model.requests import CreateCredential, RequestScope, Together
from support.control_harness import ControlHarness

LEASE, OTHER_LEASE = "a" * 24, "b" * 24
GRANTS = Grants(read=["Flag"], write=["Key:my-*"], locks=["my-*"])
CODE = Config("code", ConfigSpec("pyswarm-code-" + "0" * 40))


def stored(name, kind="Key", **fields):
    """Return an object whose id is its name."""
    return Resource(name, ResourceSpec(f"{kind}/{name}", kind, b"{}"), **fields)


def access_with(grants=GRANTS, via="credential"):
    return Access("ci", Caller(via=via, user="ci"), grants)


def finish(result):
    """Return the result of a handler, which may work in slices."""
    try:
        while isinstance(result, GeneratorType):
            next(result)
    except StopIteration as end:
        return end.value
    return result


class State(ControlHarness):
    def __init__(self, *objects, **swarm):
        super().__init__(**swarm)
        for one in objects:
            self.put(one)

    def begin(self):
        return self.store.begin(self.store.version + 1, self.now)

    def grant(self):
        return self.ask(CreateCredential("ci", GRANTS)).id

    def ask_within(self, body, **fields):
        tx, scope = self.begin(), RequestScope(**fields)
        run = control.run_batch if isinstance(body, Together) else control.run
        if scope.credential:
            tx.caller = (find_access(tx, scope.credential) or access_with()).caller
            result = finish(run_limited(run, scope, tx, body, self._context(tx)))
        else:
            result = finish(run(tx, body, attrs.evolve(self._context(tx), scope=scope)))
        self.store.install(tx)
        return result
