"""The rules by which the keywords of a service set the fields of its spec.

:class:`~pyswarm.model.ServiceOptions` gives each keyword one :class:`Rule`. Most rules convert the
argument and store it in one field (:func:`sets`). Keywords that depend on each other, such as
``mode`` and ``replicas``, share a rule that computes a whole part of the spec from all of them and
from the part's current value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from itertools import starmap
from typing import Any, TypeAlias, TypeVar

import attrs

from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.keywords.commands import text_variables
from pyswarm.model.keywords.spec_paths import Path, value_at
from pyswarm.model.labels import with_user_labels
from pyswarm.model.objects import Config, Network, Secret, Task
from pyswarm.model.parse import (
    check_port_count,
    parse_duration,
    parse_mount,
    parse_ports,
    parse_reference,
)
from pyswarm.model.resources import listed_resources
from pyswarm.model.settings.code import CODE_ROOT, is_part, is_part_name, parts_of
from pyswarm.model.settings.env_secrets import TARGET_PREFIX, env_secrets_of, variable_of
from pyswarm.model.settings.functions import service_command
from pyswarm.model.settings.host_ports import fixed_host_ports
from pyswarm.model.settings.local_volumes import written_volumes
from pyswarm.model.settings.probes import parse_ready
from pyswarm.model.settings.shares import parse_reservation
from pyswarm.model.specs import (
    MODE_WORDS,
    ConfigReference,
    ContainerSpec,
    EndpointSpec,
    Global,
    GlobalJob,
    LogDriver,
    NetworkAttachmentConfig,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    SecretReference,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
    total_completions,
)
from pyswarm.model.states import EndpointMode, UpdateOrder
from pyswarm.model.strings import trimmed

R = TypeVar("R", SecretReference, ConfigReference)
Options: TypeAlias = Mapping[str, Any]
Convert: TypeAlias = Callable[[Any], object]


@attrs.frozen
class Rule:
    """The fields that a keyword sets, and how their new value is computed.

    ``compute`` receives the current spec, all arguments of the call, and the keyword's own name.
    It returns the value of all fields, or with ``is_per_path`` one value for each.
    """

    paths: tuple[Path, ...]
    compute: Callable[[ServiceSpec, Options, str], Any]
    is_per_path: bool = False

    def values(self, spec: ServiceSpec, options: Options, key: str) -> dict[Path, object]:
        """Return the new value of each field."""
        result = self.compute(spec, options, key)
        if self.is_per_path:
            return dict(zip(self.paths, result, strict=True))
        return dict.fromkeys(self.paths, result)


def contradiction(first: str, second: str, hint: str = "pass only one of them") -> InvalidArgument:
    """Return the error for two arguments that cannot both have their effect."""
    return InvalidArgument(f"{first} and {second} contradict each other", hint=hint)


# -- keywords that set their fields alone


def _unchanged(argument: object) -> object:
    return argument


def _converting(convert: Convert, *paths: Path) -> Rule:
    return Rule(paths, lambda spec, options, key: convert(options[key]))


def sets(path: str, convert: Convert = _unchanged) -> Rule:
    """Return the rule that stores the converted argument at a dotted path of the spec."""
    return _converting(convert, tuple(path.split(".")))


def in_container(field: str, convert: Convert = _unchanged) -> Rule:
    """Return the rule for a field of ``ContainerSpec``."""
    return sets(f"task.container.{field}", convert)


def in_placement(field: str, convert: Convert = _unchanged) -> Rule:
    """Return the rule for a field of ``Placement``."""
    return sets(f"task.placement.{field}", convert)


def in_resources(field: str, convert: Convert, *parts: str) -> Rule:
    """Return the rule for a field of the task's ``limits``, its ``reservations``, or both."""
    return _converting(convert, *(("task", "resources", part, field) for part in parts))


def label(name: str, convert: Convert = str) -> Rule:
    """Return the rule for a setting that is stored as a label of the service. None removes it."""

    def compute(spec: ServiceSpec, options: Options, key: str) -> object:
        text = optional(convert)(options[key])
        # A label with its current value does not conflict with the keyword, because callers often
        # pass back the labels that they read.
        if options.get("labels", {}).get(name) not in (None, text, spec.labels.get(name)):
            raise contradiction(key, f"the label {name}")
        return text

    return Rule((("labels", name),), compute)


class _LabelFamily(Rule):
    """A rule whose only path ends in a prefix, and which replaces all labels with that prefix."""

    def values(self, spec: ServiceSpec, options: Options, key: str) -> dict[Path, object]:
        wanted, given = self.compute(spec, options, key), options.get("labels", {})
        names = [*wanted, *(n for n in (*spec.labels, *given) if n.startswith(self.paths[0][-1]))]
        for name in names:
            if given.get(name) not in (None, wanted.get(name), spec.labels.get(name)):
                raise contradiction(key, f"the label {name}")
        return {("labels", name): wanted.get(name) for name in names}


def label_family(prefix: str, convert: Callable[[Any], Mapping[str, str]]) -> Rule:
    """Return the rule for a setting that is stored as several labels. None removes them."""
    paths = (("labels", prefix),)
    return _LabelFamily(paths, lambda spec, options, key: optional(convert)(options[key]) or {})


# -- conversions of arguments


def optional(convert: Convert) -> Convert:
    """Return a conversion that applies ``convert`` to every argument except None."""
    return lambda argument: None if argument is None else convert(argument)


def each(keyword: str, convert: Convert) -> Convert:
    """Return a conversion that applies ``convert`` to each element of a list."""
    return lambda argument: tuple(map(convert, _elements(keyword, argument)))


def _elements(keyword: str, argument: object) -> Iterable[Any]:
    if isinstance(argument, (str, bytes, Mapping)) or not isinstance(argument, Iterable):
        raise InvalidArgument(f"{keyword} must be a list, not {shown(argument)}")
    return argument


def environment(env: Mapping[str, object] | Iterable[str]) -> tuple[str, ...]:
    """Return ``("K=V", ...)`` for a dict or list. In a dict, None takes the value from the node."""
    if isinstance(env, Mapping):
        pairs = text_variables(env).items()
        return tuple(key if text is None else f"{key}={text}" for key, text in pairs)
    if isinstance(env, str) or not isinstance(env, Iterable):
        raise InvalidArgument(f"env must be a dict or a list of K=V, not {type(env).__name__}")
    entries = tuple(env)
    for entry in entries:
        if isinstance(entry, bytes | tuple | list | Mapping):  # the usual error would show it
            raise InvalidArgument(f"env must list strings of K=V, not {type(entry).__name__}")
    return entries


def generic_resources(generic: object) -> object:
    """Convert ``{"gpu": 2}`` or ``{"gpu": 0.25}`` to resources in the order of their kinds."""
    if isinstance(generic, Mapping):
        for kind, amount in generic.items():
            if isinstance(amount, str | bytes):
                raise InvalidArgument(
                    f"the amount of the generic resource {shown(kind)} must be a number, "
                    f"not the text {shown(amount)}",
                    hint="reserve whole units, such as 2, or a share of one unit, such as 0.25",
                )
        return tuple(parse_reservation(kind, amount) for kind, amount in sorted(generic.items()))
    return generic and listed_resources(generic)


def network(target: Any) -> NetworkAttachmentConfig:
    """Build a network attachment from a name, id, object or handle."""
    if isinstance(target, NetworkAttachmentConfig):
        return target
    named = isinstance(target, str)
    return NetworkAttachmentConfig(trimmed(target) if named else _object(target).id)


def secret(ref: Any) -> SecretReference:
    """Build a secret reference from a name, ``source=NAME,target=FILE,…``, object or mapping."""
    return _reference(SecretReference, ref)


def config(ref: Any) -> ConfigReference:
    """Build a config reference from a name, ``source=NAME,target=FILE,…``, object or mapping."""
    return _reference(ConfigReference, ref)


def _reference(cls: type[R], ref: Any) -> R:
    """Build a reference. Without an id, its object is looked up by name."""
    if isinstance(ref, cls):
        return ref
    if isinstance(ref, str):
        ref = trimmed(ref)
        if "=" not in ref:
            return cls("", ref)
        ref = parse_reference(ref)
    if isinstance(ref, Mapping):
        fields = dict(ref)
        id, name = fields.pop("id", ""), fields.pop("source", fields.pop("name", ""))
        return cls(id, name, **fields)
    obj = _object(ref)
    return cls(obj.id, obj.spec.name)


def named_tasks(tasks: Iterable[object]) -> tuple[str, ...]:
    """Return the ids or names of the tasks in the keyword ``remove``."""
    check_type("remove", tasks, list | tuple | Set, "a list of tasks")
    values: list[Any] = [getattr(task, "value", task) for task in tasks]
    for task in values:
        check_type("each item of remove", task, Task | str, "a task, or its handle, id or name")
    names = [task if isinstance(task, str) else task.id for task in values]
    return tuple(names if isinstance(tasks, list | tuple) else sorted(names))


def _object(handle: Any) -> Any:
    obj = getattr(handle, "value", handle)
    if not isinstance(obj, (Secret, Config, Network)):
        raise InvalidArgument(f"not a name, an object or a reference: {handle!r}")
    return obj


# -- keywords that set a part of the spec together


def user_labels(*path: str) -> Rule:
    """Return the rule that replaces the labels at ``path``, and keeps the reserved labels."""

    def compute(spec: ServiceSpec, options: Options, key: str) -> object:
        return with_user_labels(value_at(spec, path) or {}, options[key])

    return Rule((path,), compute)


def _function(spec: ServiceSpec, options: Options, key: str) -> object:
    if "command" in options:
        raise InvalidArgument("a service runs either a function or a command, not both")
    return service_command(options[key])


def _configs(spec: ServiceSpec, options: Options, key: str) -> object:
    """Set ``configs`` or ``code``, which share a field, and keep the other of them."""
    current = value_at(spec, CONFIGS.paths[0]) or ()
    given = [*map(config, _elements("configs", options.get("configs", current)))]
    code = [*filter(is_part, given)] or parts_of(spec.task)
    if "code" in options:
        names = uploaded_code(options["code"])
        if "configs" not in options and names == [ref.config_name for ref in code]:
            return current  # another order of the references would start an update
        code = [ConfigReference("", name, f"{CODE_ROOT}/{n}") for n, name in enumerate(names)]
    return (*(ref for ref in given if not is_part(ref)), *code)


def uploaded_code(code: object) -> list[str]:
    """Return the names of the parts, by which an upload has replaced the items of ``code``."""
    if not all(map(is_part_name, names := [*_elements("code", code)])):
        raise InvalidArgument(
            "code must be uploaded, which a spec or a transaction cannot do",
            hint="pass the code when you create, apply or update the service by itself",
        )
    return names


def _secrets(spec: ServiceSpec, options: Options, key: str) -> object:
    """Set ``secrets`` or ``env_secrets``, which share a field, and keep the other of them."""
    current = value_at(spec, SECRETS.paths[0]) or ()
    given = [*map(secret, _elements("secrets", options.get("secrets", current)))]
    files = [ref for ref in given if variable_of(ref) is None]
    if "env_secrets" not in options:
        kept = env_secrets_of(spec.task.container).values() if files == given else ()
        return (*given, *kept)
    check_type("env_secrets", options["env_secrets"], Mapping, "a dict from variables to secrets")
    return (*files, *starmap(variable_secret, options["env_secrets"].items()))


def variable_secret(variable: str, source: Any) -> SecretReference:
    """Return the reference that sets a variable from a secret, given by its name or handle."""
    check_type("the name of a variable", variable, str, "a string")
    if isinstance(source, str):
        return SecretReference("", trimmed(source), TARGET_PREFIX + variable)
    stored = getattr(source, "value", source)
    check_type(f"env_secrets[{variable!r}]", stored, Secret, "a secret's name or handle")
    return SecretReference(stored.id, stored.spec.name, TARGET_PREFIX + variable)


def _ready(spec: ServiceSpec, options: Options, key: str) -> object:
    if "healthcheck" in options:
        raise InvalidArgument("ready is a short form of healthcheck, so give only one of them")
    return optional(parse_ready)(options[key])


def _mode(spec: ServiceSpec, options: Options, key: str) -> ServiceMode:
    current = spec.mode
    mode = options.get("mode", MODE_WORDS[type(current)])
    word = MODE_WORDS[type(mode)] if isinstance(mode, ServiceMode) else mode
    if word not in MODE_WORDS.values():
        raise InvalidArgument(
            f"invalid mode {mode!r}: replicated, global, replicated-job or global-job"
        )
    if "replicas" in options and word.startswith("global"):
        raise InvalidArgument(f"replicas can only be used with replicated modes, not {word!r}")
    if "max_concurrent" in options and word != "replicated-job":
        raise InvalidArgument(
            f"max_concurrent can only be used with the mode 'replicated-job', not {word!r}",
            hint="update_parallelism limits how many tasks of a service are replaced at once",
        )
    if isinstance(mode, ServiceMode):
        replicas = "total_completions" if isinstance(mode, ReplicatedJob) else "replicas"
        for keyword, field in (("replicas", replicas), ("max_concurrent", "max_concurrent")):
            if keyword in options and options[keyword] != getattr(mode, field):
                raise contradiction(f"mode={mode!r}", keyword, f"write mode={word!r}")
        return mode
    if mode == "replicated":
        return Replicated(options.get("replicas", getattr(current, "replicas", 1)))
    if mode == "replicated-job":
        at_once, completions = None, 1
        if isinstance(current, ReplicatedJob):
            at_once, completions = _job_limit(spec, current), total_completions(current)
        job = ReplicatedJob(
            options.get("max_concurrent", at_once), options.get("replicas", completions)
        )
        return ReplicatedJob(0) if job == ReplicatedJob(0, 0) else job  # see `_job_limit`
    return Global() if mode == "global" else GlobalJob()


def _job_limit(spec: ServiceSpec, job: ReplicatedJob) -> int | None:
    """Docker's clients and format 12 write two zeros for a job without replicas or a limit, so a
    suspended one omits ``total_completions``. Release 1.5 has stored a label instead."""
    is_unlimited = job == ReplicatedJob(0, 0) and "pyswarm.suspended" not in spec.labels
    return None if is_unlimited else job.max_concurrent


def _endpoint(spec: ServiceSpec, options: Options, key: str) -> EndpointSpec | None:
    current = spec.endpoint
    listed = tuple(_elements("ports", options.get("ports", current.ports if current else ())))
    check_port_count(listed)
    ports = [port for item in listed for port in parse_ports(item)]
    mode = options.get("endpoint_mode", current.mode if current else None)
    if mode is None and not ports:
        return None
    return EndpointSpec(EndpointMode.VIP if mode is None else mode, tuple(ports))


def _log_driver(spec: ServiceSpec, options: Options, key: str) -> object:
    driver = options.get("log_driver", spec.task.log_driver)
    if not isinstance(driver, LogDriver | None):  # a name keeps the current options
        driver = attrs.evolve(spec.task.log_driver or LogDriver(), name=driver)
    if "log_options" in options:
        driver_options = getattr(options.get("log_driver"), "options", None)
        if driver_options not in (None, {}, options["log_options"]):
            raise contradiction("the options of log_driver", "log_options")
        return attrs.evolve(driver or LogDriver(), options=options["log_options"])
    return driver


def _capabilities(spec: ServiceSpec, options: Options, key: str) -> tuple[object, object]:
    """Merge ``cap_add`` and ``cap_drop`` with the current lists. An empty argument clears its
    list."""
    container = spec.task.container or ContainerSpec("")
    current = {"cap_add": container.capability_add, "cap_drop": container.capability_drop}
    given = {name: tuple(_elements(name, options.get(name, ()))) for name in current}
    for name in _in_both(*given.values()):
        if name not in _in_both(*current.values()):
            raise contradiction("cap_add", "cap_drop", f"either add or drop {name}")

    def merged(own: str, other: str) -> tuple[object, ...]:
        if own in options and not given[own]:
            return ()
        moved = set(map(_capability, given[other])) - set(map(_capability, given[own]))
        kept = [entry for entry in current[own] if _capability(entry) not in moved]
        known = set(map(_capability, kept))
        return (*kept, *(entry for entry in given[own] if _capability(entry) not in known))

    return merged("cap_add", "cap_drop"), merged("cap_drop", "cap_add")


def _capability(name: object) -> str:
    return str(name).upper().removeprefix("CAP_")


def _in_both(added: Iterable[object], dropped: Iterable[object]) -> list[str]:
    return sorted(set(map(_capability, added)) & set(map(_capability, dropped)))


def _auto_order(spec: ServiceSpec, options: Options, key: str) -> UpdateOrder:
    """Return start-first, unless a new task may not fit beside the old one, or both would write to
    the same volume."""
    mounts = options.get("mounts", spec.task.container.mounts if spec.task.container else ())
    container = ContainerSpec("", mounts=tuple(map(parse_mount, _elements("mounts", mounts))))
    is_exclusive = (
        options.get("max_replicas_per_node", spec.task.placement.max_replicas)
        or fixed_host_ports(_endpoint(spec, options, key))
        or written_volumes(TaskSpec(container=container))
    )
    return UpdateOrder.STOP_FIRST if is_exclusive else UpdateOrder.START_FIRST


def _group(cls: type[RestartPolicy | UpdateConfig], *path: str) -> Rule:
    """Return the rule for a keyword such as ``update``, and for the keywords of its fields
    (``update_delay``). Fields that are not named keep their values."""
    prefix, names = path[-1], tuple(attrs.fields_dict(cls))

    def compute(spec: ServiceSpec, options: Options, key: str) -> object:
        whole = options.get(prefix, value_at(spec, path))
        fields = {
            name: options[f"{prefix}_{name}"] for name in names if f"{prefix}_{name}" in options
        }
        if isinstance(whole, Mapping):
            fields = {**whole, **fields}
            whole = cls()
        if not fields or not isinstance(whole, cls | None):
            return whole  # the spec rejects a value of the wrong type
        for name, content in fields.items():
            if name not in names:
                raise InvalidArgument(f"{prefix} has no {name!r}; it has {', '.join(names)}")
            if name in ("delay", "window", "monitor") and content is not None:
                fields[name] = parse_duration(content)
        if fields.get("order") == "auto":
            fields["order"] = _auto_order(spec, options, key)
        return attrs.evolve(whole or cls(), **fields)

    return Rule((path,), compute)


CAPABILITIES: Rule = Rule(
    (("task", "container", "capability_add"), ("task", "container", "capability_drop")),
    _capabilities,
    is_per_path=True,
)
CONFIGS: Rule = Rule((("task", "container", "configs"),), _configs)
SECRETS: Rule = Rule((("task", "container", "secrets"),), _secrets)
FUNCTION: Rule = Rule((("task", "container", "command"),), _function)
READY: Rule = Rule((("task", "container", "healthcheck"),), _ready)
MODE: Rule = Rule((("mode",),), _mode)
ENDPOINT: Rule = Rule((("endpoint",),), _endpoint)
LOG_DRIVER: Rule = Rule((("task", "log_driver"),), _log_driver)
RESTART: Rule = _group(RestartPolicy, "task", "restart")
UPDATE: Rule = _group(UpdateConfig, "update")
ROLLBACK: Rule = _group(UpdateConfig, "rollback")
