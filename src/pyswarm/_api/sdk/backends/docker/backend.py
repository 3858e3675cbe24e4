"""The backend for a swarm that Docker runs.

Its store is a mirror of the manager's engine. Each query first fetches the parts of the swarm that
it reads (:mod:`pyswarm._core.docker_api.client.read_set`), and a request becomes a call of the
Engine API.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, TypeVar, cast

import attrs
import trio

from pyswarm._api.sdk.admin.status import ManagerState, Status
from pyswarm._api.sdk.admin.swarm import plan
from pyswarm._api.sdk.backends.docker.adapters import SINCE, EngineImageResolver, TaskLogs
from pyswarm._api.sdk.backends.docker.convergence import DockerConvergenceWatcher
from pyswarm._api.sdk.backends.docker.engine import SwarmEngine
from pyswarm._api.sdk.backends.docker.watch import ChangeWatcher
from pyswarm._api.sdk.backends.protocols import StoreBackend, require, with_timeout
from pyswarm._api.sdk.backends.support import DOCKER, MAY_WRITE, READ_ONLY
from pyswarm._api.sdk.handles import retry_on_conflict
from pyswarm._base.env import Rng, system_entropy
from pyswarm._core.docker_api.client import (
    DIGEST_LABEL,
    EVERYTHING,
    Call,
    Mirror,
    NeedsWholeSwarm,
    RecordingReader,
    SwarmPart,
    adapt_to_version,
    call_for,
    comparison_call,
    has_matching_digest,
    is_same_service,
    job_stopping_call,
    parts_to_fetch,
)
from pyswarm._core.docker_api.client.refusals import LEADERLESS
from pyswarm._core.docker_api.client.task_variables import VARIABLES_SINCE, with_variables
from pyswarm._core.docker_api.convert.payloads import payload_of, unsealed
from pyswarm._core.node.base.admission import Admission
from pyswarm._core.node.coordination.listeners import Interest, Topic
from pyswarm._core.node.handlers.batch import error_details, resolve_references
from pyswarm._core.node.handlers.ignored import (
    ignored_by_any_swarm,
    ignored_by_docker,
    without_nodes,
)
from pyswarm._core.node.handlers.job_runs import is_needless_run
from pyswarm._core.node.handlers.rotations import check_not_rotated
from pyswarm._core.node.handlers.services import check_known_to_docker
from pyswarm._core.node.handlers.stack_record import save_undo_plan
from pyswarm._core.node.queries.convergence import ConvergenceWatcher
from pyswarm._core.store import Store
from pyswarm._io.clock import SystemClock
from pyswarm._io.failures.outcomes import note_write, uncertain_refusal, with_unknown_outcome
from pyswarm._io.loops import TrioLoop, trio_loop
from pyswarm._io.observe import log_event
from pyswarm._io.registry.resolver import ImageResolver
from pyswarm._runtime.log_broker import LogSource
from pyswarm.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    SwarmError,
    Unavailable,
    Unimplemented,
)
from pyswarm.model import (
    Config,
    NetworkSpec,
    Node,
    Role,
    Sealed,
    Secret,
    Service,
    ServiceSpec,
    Swarm,
    TaskState,
)
from pyswarm.model.requests import (
    CreateConfig,
    CreateSecret,
    CreateService,
    RemoveService,
    RollBackService,
    ScaleService,
    Step,
    Together,
    UpdateService,
)
from pyswarm.model.settings.code import has_code
from pyswarm.scheduler import Scheduler

T = TypeVar("T")

POLL_S = 0.25
"""How often to poll while a caller waits for tasks, for which engines send no events. A large swarm
is polled less often, so that it spends at most a fifth of its time on this."""

POLL_SHARE = 5

OUTAGE_TOLERANCE_S = 30.0
"""How long a waiting caller tolerates a swarm without a leader, or an engine that restarts."""

LEADERLESS_RETRY_S = 10.0
"""How long a read, or a change that did not arrive, is retried while there is no leader."""

RETRY_S = 0.25

SUBNET_S = 2.0  # how long a new network may take to get its subnet
NETWORK_REMOVAL_S = 15.0  # a stopping container keeps a network for its grace period of 10 s
JOB_STOP_S = 10.0  # how long the removal of a job waits for the managers to stop its tasks


class DockerBackend(StoreBackend):
    """One manager of a Docker swarm."""

    unsupported = DOCKER
    health_timeout_s: ClassVar[float | None] = 8.0  # enough to list the tasks of a large swarm
    is_manager = True
    has_stopped = is_catching_up = False
    make_scheduler = Scheduler

    def __init__(
        self,
        engine: SwarmEngine,
        info: Mapping[str, Any],
        nursery: trio.Nursery,
        *,
        write: bool,
        is_pyswarm: bool = False,
    ) -> None:
        self.engine = engine
        self.is_pyswarm = is_pyswarm  # whether a pyswarm daemon stands in for Docker
        self.info = info  # the engine's description of its node at the time of connecting
        self.loop: TrioLoop = trio_loop()
        self.nursery = nursery
        # The engine's API version is known, because `info` has already been fetched.
        self.images: ImageResolver | None = (
            EngineImageResolver(engine.client) if engine.client.api >= SINCE else None
        )
        self.mirror: Mirror = Mirror()
        self.log_broker: LogSource = TaskLogs(engine.client, self.mirror.store)
        self.may_write = write
        self.clock: SystemClock = SystemClock()
        self.watcher: ChangeWatcher = ChangeWatcher(
            engine.client, self.clock, self.mirror, self.fetch
        )

    # -- the manager

    def describe(self) -> str:
        return f"on Docker's swarm at {self.engine.client.address}"

    @property
    def node_id(self) -> str:
        return str(self.info.get("NodeID", ""))

    @property
    def addr(self) -> str:
        return str(self.info.get("NodeAddr", ""))

    @property
    def is_leader(self) -> bool:
        return bool(self._manager_status(self.node_id).get("Leader"))

    def _manager_status(self, node_id: str) -> Mapping[str, Any]:
        return (self.mirror.said("node", node_id) or {}).get("ManagerStatus") or {}

    @property
    def own_node(self) -> Node:
        return self.mirror.store.node(self.node_id) or Node(self.node_id, addr=self.addr)

    @property
    def admission(self) -> Admission:
        return Admission()

    def check_manager(self) -> None:
        """Do nothing: only a manager's engine accepts the connection."""

    async def status(self) -> Status:
        info = await self.engine.info()
        store = await self.barrier()
        own_node = self.own_node
        managers = tuple(
            ManagerState(
                node_id=node.id,
                hostname=node.hostname,
                addr=node.manager.addr,
                is_leader=bool(self._manager_status(node.id).get("Leader")),
                reachability=self._manager_status(node.id).get("Reachability", "unknown"),
            )
            for node in store.nodes()
            if node.manager is not None
        )
        return Status(
            node_id=self.node_id,
            hostname=own_node.hostname,
            swarm_id=store.swarm.id,
            addr=self.addr,
            role=Role.MANAGER,
            is_leader=self.is_leader,
            leader_id=next((manager.node_id for manager in managers if manager.is_leader), ""),
            has_session=info.get("LocalNodeState") == "active",
            reason=info.get("Error", ""),
            term=0,
            version=store.version,
            commit_index=store.version,
            managers=managers,
            nodes=_counts(store.nodes()),
            services=store.count("service"),
            tasks=_counts(store.tasks()),
            lag_s=0.0,
            log=None,
            counters={},
        )

    async def wait_ready(self, timeout: float | None) -> None:
        await self.wait_until(lambda store: store.has_swarm or None, timeout=timeout)

    # -- the store

    @property
    def store(self) -> Store:
        return self.mirror.store

    @property
    def epoch(self) -> int:
        return self.watcher.epoch

    def check_alive(self) -> None:
        """Do nothing: an engine that does not answer may come back."""

    def now(self) -> float:
        return self.clock.realtime()

    async def barrier(self) -> Store:
        return await self.read(_read_everything)

    async def wait_changed(self, interest: Interest | None = None) -> int:
        await self.watcher.wait_changed()
        return 0

    async def fetch(self, parts: Iterable[SwarmPart]) -> None:
        """Fetch parts of the swarm again. Raises ``Unavailable`` if no answer comes in time."""
        query_number = self.mirror.ask()
        try:
            answers = await self.engine.fetch_parts(tuple(parts))
        except BaseException:
            self.mirror.give_up(query_number)
            raise
        previously_unread = {**self.mirror.unread}
        self.mirror.take(answers, self.now(), query_number)
        for unread, reason in self.mirror.unread.items() - previously_unread.items():
            log_event("docker", "object.unread", "warning", {"object": unread, "reason": reason})

    # -- reading and waiting

    async def read(self, question: Callable[[Store], T], *, stale: bool = False) -> T:
        return question(self.store) if stale else await self._read(question, LEADERLESS_RETRY_S)

    async def read_first(self, question: Callable[[Store], T]) -> T:
        return await self._read(question, OUTAGE_TOLERANCE_S)

    async def _read(self, question: Callable[[Store], T], timeout_s: float) -> T:
        deadline = self.clock.monotonic() + timeout_s
        while True:
            try:
                return await self._evaluate(question)
            except Unavailable as problem:
                if self.clock.monotonic() > deadline or LEADERLESS not in problem.details:
                    raise
            await trio.sleep(RETRY_S)

    async def _evaluate(self, question: Callable[[Store], T]) -> T:
        """Evaluate ``question`` on current data: every part of the swarm that it reads is fetched
        after this call begins."""
        fetched: dict[SwarmPart, None] = {}
        while len(fetched) < len(EVERYTHING):
            recorder = RecordingReader(self.store)
            error: SwarmError | None = None
            try:
                result = question(cast("Store", recorder))
            except NeedsWholeSwarm:
                break
            except SwarmError as problem:
                error = problem
            missing = parts_to_fetch(recorder.looks, fetched)
            if not missing:
                if error is not None:
                    raise error
                return result
            await self.fetch(missing)
            fetched.update(dict.fromkeys(missing))
        await self.fetch(part for part in EVERYTHING if part not in fetched)
        return question(self.store)

    async def wait_until(
        self,
        look: Callable[[Store], T | None],
        *,
        timeout: float | None = None,
        late: Callable[[], SwarmError] | None = None,
        topic: Topic | None = None,
    ) -> T:
        async def wait() -> T:
            answered_at = self.clock.monotonic()
            while True:
                began, changed = self.clock.monotonic(), self.watcher.changed
                try:
                    if (result := await self._evaluate(look)) is not None:
                        return result
                    answered_at = self.clock.monotonic()
                except Unavailable:
                    if self.clock.monotonic() - answered_at > OUTAGE_TOLERANCE_S:
                        raise
                elapsed = self.clock.monotonic() - began
                with trio.move_on_after(max(POLL_S, elapsed * POLL_SHARE)):
                    await changed.wait()

        # Every look asks the engine, so one look must be possible even without any time to wait.
        if timeout == 0 and (current := await self.read(look)) is not None:
            return current
        return await with_timeout(wait, timeout, late)

    def convergence_watcher(self, seen: Service, *, monitored: bool) -> DockerConvergenceWatcher:
        return DockerConvergenceWatcher(seen, self.clock.monotonic, monitored=monitored)

    # -- writing

    async def request(self, body: Any, *, timeout: float | None = None) -> Any:
        self._check_may_write()
        if isinstance(body, Together):
            return await self._apply_batch(body)
        return await with_timeout(lambda: self._apply_change(body), timeout)

    def _check_may_write(self) -> None:
        if not self.may_write:
            raise PermissionDenied(READ_ONLY, hint=MAY_WRITE)

    async def _apply_batch(self, body: Together) -> list[Any]:
        """Apply several steps one by one, since Docker has no batch request. A dry run first finds
        what its managers would refuse, so that no stack is half deployed. The record for a rollback
        is kept in the mirror."""
        for step in body.steps:
            self._api_call(self._as_single_request(step))
            await self._check_job_not_repeated(self._as_single_request(step))
        await plan(self, body)
        try:
            return [await self._apply_step(step) for step in body.steps]
        finally:  # also after a partial write, since a rollback skips steps that were not applied
            if body.stack:
                tx = self.store.begin(self.store.version + 1, self.now())
                save_undo_plan(
                    tx, body.stack, body.back, Rng(int.from_bytes(system_entropy(8), "big"))
                )
                self.store.install(tx)

    async def _apply_step(self, step: Step) -> Any:
        try:
            return await self.request(self._as_single_request(step))
        except SwarmError as error:
            error.details |= error_details(self.store, step)
            raise

    def _as_single_request(self, step: Step) -> Step:
        """Convert a step of a batch into a request that Docker supports. Services with dependencies
        start immediately, as with ``docker stack deploy``."""
        if isinstance(step, CreateService):
            step = attrs.evolve(step, after=())
        return resolve_references(self.store, step)

    def _api_call(self, body: Any) -> Call:
        """Return the Engine API call for a request. Raises ``Unimplemented`` for features that
        Docker's managers lack."""
        spec = getattr(body, "spec", None)
        if has_code(spec) and not self.is_pyswarm:  # a spec may have come from another swarm
            require(self, "code")
        if isinstance(spec, ServiceSpec):
            check_known_to_docker(spec, self.store.service(getattr(body, "service_id", "")))
        call = call_for(body, self.mirror)
        api, current = self.engine.client.api, self.mirror.said(call.kind, call.id)
        # A pyswarm daemon sets the variables itself, and some have other values there.
        needs_variables = api >= VARIABLES_SINCE and not self.is_pyswarm
        if isinstance(spec, ServiceSpec) and call.body is not None and needs_variables:
            host = self.store.by_name("network", "host")
            is_on_host = any(host and one.target in (host.id, "host") for one in spec.task.networks)
            written = with_variables(call.body, current, is_on_host=is_on_host)
            call = attrs.evolve(call, body=written)
        return adapt_to_version(call, api, current)

    async def _apply_change(self, body: Any) -> Any:
        if isinstance(body, CreateSecret | CreateConfig) and not body.replaces:
            kind = "secret" if isinstance(body, CreateSecret) else "config"
            await self.read(lambda store: check_not_rotated(store, kind, body.spec.name))
        if isinstance(body, RemoveService) and not self.is_pyswarm:
            await retry_on_conflict(lambda: self._stop_job(body.service_id))
        call, api = self._api_call(body), self.engine.client.api
        await self._check_job_not_repeated(body)
        try:
            document = await self._send(call) or {}
        except InvalidArgument:
            if self.engine.client.api == api:
                raise
            call = self._api_call(body)  # the engine was replaced, and has refused the old version
            document = await self._send(call) or {}
        note_write()
        id = call.id or document.get("ID") or document.get("Id", "")
        part = SwarmPart(call.kind) if call.kind == "swarm" else SwarmPart(call.kind, "id", id)
        await self.fetch((part,))
        if call.kind == "network":
            await self._wait_for_network(part, is_removed=call.method == "DELETE")
        if call.id or call.kind == "swarm":
            return self.store.get(call.kind, id)
        # Another client may remove the new object at once, which then raises ``NotFound``.
        return self.store.need(call.kind, id)

    async def _check_job_not_repeated(self, body: Any) -> None:
        """Refuse a change with which Docker's managers would repeat a job that has no new work."""
        if not isinstance(body, UpdateService | ScaleService | RollBackService):
            return
        job = self.store.service(body.service_id)
        if job is None or job.job_status is None or self.is_pyswarm:
            return
        if await self.read(lambda store: is_needless_run(store, body)):
            raise Unimplemented(
                f"a Docker swarm would run job {job.spec.name} again for this change",
                hint="update it with force=True if it should run again, or else remove it",
            )

    async def _wait_for_network(self, part: SwarmPart, *, is_removed: bool) -> None:
        """Wait until a new network has its subnet, or a removed one is gone. The engine lists a
        removed network until it has deleted its own copy."""
        with trio.move_on_after(NETWORK_REMOVAL_S if is_removed else SUBNET_S):
            while (network := self.store.network(part.key)) and (is_removed or not network.ipam):
                await trio.sleep(RETRY_S / 10)
                await self.fetch((part,))

    async def _stop_job(self, service_id: str) -> None:
        """If the service is a job that may have unfinished tasks, have the managers stop them."""

        def is_stopped(store: Store) -> bool | None:
            tasks = store.tasks_of_service(service_id)
            unfinished = (task for task in tasks if task.state <= TaskState.RUNNING)
            return all(task.desired_state > TaskState.COMPLETE for task in unfinished) or None

        def unfinished_job(store: Store) -> Service | None:
            job = store.service(service_id)
            if job is None or job.job_status is None:
                return None
            is_finished = is_stopped(store) and ConvergenceWatcher(job).check(store)
            return None if is_finished else job

        if (job := await self.read(unfinished_job)) is not None:
            await self._send(job_stopping_call(job, self.mirror))
            note_write()
            with trio.move_on_after(JOB_STOP_S):
                await self.wait_until(is_stopped)

    async def _send(self, call: Call) -> Any:
        """Send a call, and retry it if that is safe. An update names the version that it replaces,
        so it is applied only once, and a removal can be repeated."""
        unknown_outcome: Unavailable | None = None
        deadline = self.clock.monotonic() + LEADERLESS_RETRY_S
        while True:
            try:
                return await self.engine.send(call)
            except NotFound, OutOfSequence:
                if unknown_outcome is None:
                    raise
                if call.method == "DELETE" or await self._was_applied(call):
                    return None  # an earlier attempt was applied
                raise unknown_outcome from None
            except Unavailable as problem:
                is_safe = problem.outcome == "not_applied" or call.is_repeatable
                is_late = self.clock.monotonic() > deadline
                if not is_safe or is_late or LEADERLESS not in problem.details:
                    if unknown_outcome is not None:
                        with_unknown_outcome(problem)
                    raise
                if problem.outcome == "unknown":
                    unknown_outcome = problem
            except SwarmError as refusal:
                raise refusal if unknown_outcome is None else uncertain_refusal(refusal)  # noqa: B904  (it sets the cause)
            await trio.sleep(RETRY_S)

    async def _was_applied(self, call: Call) -> bool:
        """Return whether the object has the spec that the change asked for."""
        await self.fetch((SwarmPart(call.kind, "id", call.id),))
        document = self.mirror.said(call.kind, call.id)
        return document is not None and document.get("Spec") == call.body

    def is_unchanged(self, wanted: ServiceSpec, current: ServiceSpec) -> bool:
        return is_same_service(wanted, current)

    def ignored_settings(self, spec: ServiceSpec | NetworkSpec) -> tuple[str, ...]:
        if isinstance(spec, NetworkSpec):
            return ()
        return (
            *ignored_by_any_swarm(spec),
            *(() if self.is_pyswarm else ignored_by_docker(spec, self.store)),
            *without_nodes(spec, self.store),
        )

    def check_driver(self, name: str) -> None:
        """Do nothing: the managers report a driver that they lack."""

    # -- keys and payloads

    async def unlock_key_of(self, swarm: Swarm) -> str:
        response = await self.engine.ask("GET", "/swarm/unlockkey")
        return str((response or {}).get("UnlockKey", ""))

    async def wait_unlock_key_in_use(self, written: Swarm) -> None:
        """Return at once: this process has no node."""

    async def seal(self, data: bytes) -> Sealed:
        return unsealed(data)

    async def open_sealed(self, sealed: Sealed) -> bytes:
        return payload_of(sealed)

    async def has_payload(self, thing: Secret | Config, payload: bytes) -> bool:
        if isinstance(thing, Config):
            return await super().has_payload(thing, payload)
        document = self.mirror.said("secret", thing.id)
        token = await self.read(lambda store: store.swarm.root_ca.manager_token)
        return document is not None and has_matching_digest(document, token, payload)

    def is_known(self, secret: Secret) -> bool:
        """Return whether the secret has a label with the digest of its payload."""
        document = self.mirror.said("secret", secret.id) or {}
        return DIGEST_LABEL in ((document.get("Spec") or {}).get("Labels") or {})

    async def compare(self, secret: Secret, payload: bytes) -> bool:
        """Ask the engine whether the secret has this payload; see
        :mod:`pyswarm._core.docker_api.client.secret_digests`."""
        self._check_may_write()

        async def attempt() -> bool:
            await self.fetch((SwarmPart("secret", "id", secret.id), SwarmPart("swarm")))
            current = self.store.secret(secret.id)
            if current is None:
                return False
            try:
                await self._send(comparison_call(current, payload, self.mirror))
            except InvalidArgument:
                return False
            await self.fetch((SwarmPart("secret", "id", secret.id),))
            return True

        return await retry_on_conflict(attempt)


def _counts(objects: Iterable[Any]) -> dict[str, int]:
    return Counter(str(obj.state) for obj in objects)


def _read_everything(store: Store) -> Store:
    """Return the store, in a query that makes the mirror fetch everything."""
    store.count("task")
    return store


def check_is_manager(info: Mapping[str, Any], address: object) -> None:
    """Raise ``FailedPrecondition`` if the engine is not a manager of a swarm."""
    state = info.get("LocalNodeState")
    if state == "active" and info.get("ControlAvailable"):
        return
    if state == "active":
        managers = ", ".join(
            manager.get("Addr", "") for manager in info.get("RemoteManagers") or ()
        )
        raise FailedPrecondition(
            f"the engine at {address} is a worker of its swarm, and only managers can be queried",
            hint=f"its managers: {managers}" if managers else "connect to a manager",
        )
    reason = f": {info['Error']}" if info.get("Error") else ""
    raise FailedPrecondition(
        f"the engine at {address} is not in a swarm (its state is {state}){reason}",
        hint="connect to a manager, or create a swarm on this engine first",
    )
