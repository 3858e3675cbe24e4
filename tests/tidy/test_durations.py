"""Every duration that a caller passes can be a number of seconds, a string or a ``timedelta``."""

import inspect
import re
import typing
from datetime import timedelta

import attrs
import pytest

from pyswarm import BackupPolicy, Requeue
from pyswarm._base.exports import defining_module
from pyswarm.model.value import Spec
from tidy.signatures import INTERNAL_MEMBERS, evaluated, is_ours, mentions, parts

NO_DURATION = re.compile(
    r"now|when|not_before|not_after|expires_at"
    r"|.*cpus?|generic.*|.*ratio|share|target|low|high|probability|value|parts|rule|env.*"
)
NOT_FOR_CALLERS = re.compile(r"VirtualEventLoop\..*|\w*Executor\.logs|(Durations|SyncTimes)\.add")


def parameters(function):
    function = inspect.unwrap(function)
    for name, annotation in function.__annotations__.items():
        if name != "return":
            yield function.__qualname__, name, evaluated(annotation, function.__module__)


def inputs(thing):
    """Yield the place, name and type of each parameter, keyword and field that callers set."""
    if inspect.isfunction(thing):
        yield from parameters(thing)
        return
    if typing.is_typeddict(thing) or issubclass(thing, (Spec, BackupPolicy, Requeue)):
        fields = attrs.fields_dict(thing) if attrs.has(thing) else {}
        for name, annotation in inspect.get_annotations(thing).items():
            hint = evaluated(annotation, defining_module(thing))
            if name in fields and is_ours(fields[name].converter):
                _, _, hint = next(parameters(fields[name].converter))
            yield thing.__name__, name, hint
    for cls in filter(is_ours, thing.__mro__):
        for name, member in vars(cls).items():
            is_public = not name.startswith("_") or (name == "__init__" and not attrs.has(cls))
            if is_public and inspect.isfunction(function := getattr(member, "__func__", member)):
                yield from parameters(function)


@pytest.mark.long
def test_every_float_that_callers_pass_takes_a_timedelta_unless_it_is_no_duration():
    durations = {
        f"{place}({name})": {*parts(hint)}
        for thing in filter(is_ours, mentions())
        for place, name, hint in inputs(thing)
        if place not in INTERNAL_MEMBERS and not NOT_FOR_CALLERS.fullmatch(place)
        if float in parts(hint) and not NO_DURATION.fullmatch(name)
    }
    assert {"Cluster.lock(ttl)", "Healthcheck(interval)", "RaftNode.read(timeout)"} <= {*durations}
    assert [place for place, types in durations.items() if not {str, timedelta} <= types] == []
