"""The calls of ``Cluster``, on a node in this process and through its control socket."""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from functools import partial
from itertools import islice

from development.cases.parts import stack_file
from development.cases.timing import FACTOR, FLAT, Cases, timed
from development.cases.virtual import Item, serve
from pyswarm import CallableExecutor, Grants
from pyswarm.blocking import Cluster

JOB = {"image": "finish", "mode": "replicated-job"}
REPEATS = 10  # of a call that is too quick to time alone

cases = Cases()


async def finish(task):
    return None


async def root(number: int) -> float:
    return number**0.5 if number >= 0 else 1 / 0


def executor():
    return CallableExecutor({"serve": serve, "finish": finish, "work:root": root}, cpus=1000)


def on_local(function, n):
    with Cluster.init(executor=executor()) as cluster:
        function(cluster, n)


def on_socket(function, n):
    folder = tempfile.mkdtemp(dir=".")
    with Cluster.open_or_init(folder, shared=True, executor=executor()) as cluster:
        function(cluster, n)


def case(name, size, work=FACTOR):
    """Add a function of the cluster and the size as a row for each interface."""

    def decorate(function):
        cases.add("local", name, size, work)(partial(on_local, function))
        cases.add("socket", name, size, work)(partial(on_socket, function))

    return decorate


def services(cluster, n, **keywords):
    made = [cluster.services.create(f"s{i}", **{"image": "serve", **keywords}) for i in range(n)]
    for service in made:
        service.wait_converged(check="constraints" not in keywords)
    return made


def create_services(keywords, cluster, n):
    with timed():
        services(cluster, n, **keywords)


for name, keywords in {
    "services": {},
    "jobs": JOB,
    "scheduled jobs": {"image": "finish", "schedule": "@yearly"},
    "blocked services": {"constraints": ["node.labels.x==1"]},
}.items():
    case(f"create and await n {name}", 15)(partial(create_services, keywords))


def create_tasks(keywords, cluster, n):
    with timed():
        services(cluster, 1, replicas=n, **keywords)


for name, keywords in {
    "tasks": {},
    "tasks with templates": {"env": {"A": "{{.Task.Slot}}"}},
    "sticky slots": {"sticky": True},
    "tasks of a gang": {"gang": True},
}.items():
    case(f"start n {name}", 30)(partial(create_tasks, keywords))


def repeat(fill, calls, cluster, n):
    filled = fill(cluster, n)
    calls(cluster, filled)  # a first call may build an index
    with timed():
        for _ in range(REPEATS):
            calls(cluster, filled)


def large_service(cluster, n):
    return services(cluster, 1, replicas=n)[0]


def objects(cluster, n):
    with cluster.transaction() as transaction:
        for i in range(n):
            transaction.objects(Item).create(f"i{i}", Item(i), labels={"tenth": str(i // 10)})
    return cluster.objects(Item)


def grow(item):
    return Item(item.size + 1)


def copy_item(transaction):
    items = transaction.objects(Item)
    item = items.get("i1")
    items.update(item, grow(item.spec))


for noun, size, fill, rows in (
    (
        "tasks",
        30,
        large_service,
        [
            ("tasks()", FACTOR, lambda _, service: service.tasks()),
            ("progress()", FACTOR, lambda _, service: service.progress()),
            ("explain()", FACTOR, lambda _, service: service.explain()),
            ("outcome()", FACTOR, lambda _, service: service.outcome()),
            ("usage()", FACTOR, lambda _, service: service.usage()),
            ("logs()", FACTOR, lambda _, service: list(service.logs())),
            ("tasks.get", FLAT, lambda cluster, _: cluster.tasks.get("s0.2")),
            ("plan a rebalance", FACTOR, lambda cluster, _: cluster.rebalance(dry_run=True)),
            ("plan a scale", FACTOR, lambda cluster, _: cluster.plan(scale={"s0": 1})),
        ],
    ),
    (
        "services",
        10,
        services,
        [
            ("services.list", FACTOR, lambda cluster, _: cluster.services.list()),
            ("services.get", FLAT, lambda cluster, _: cluster.services.get("s0")),
            ("an idle apply", FLAT, lambda cluster, _: cluster.services.apply("s0", image="serve")),
            ("one's tasks", FLAT, lambda cluster, _: cluster.tasks.list(service="s0")),
            ("status", FLAT, lambda cluster, _: cluster.status()),
            ("health", FACTOR, lambda cluster, _: cluster.health()),
            ("check", FACTOR, lambda cluster, _: cluster.check()),
            ("backup", FACTOR, lambda cluster, _: cluster.backup(tempfile.mkdtemp(dir=".") + "/b")),
        ],
    ),
    (
        "objects",
        200,
        objects,
        [
            ("list", FACTOR, lambda _, items: items.list()),
            ("a page", FLAT, lambda _, items: items.list(limit=10, after="i1")),
            ("ten by label", FLAT, lambda _, items: items.list(label={"tenth": "0"})),
            ("modify", FLAT, lambda _, items: items.modify("i1", grow)),
            ("transact", FLAT, lambda cluster, _: cluster.transact(copy_item)),
        ],
    ),
):
    for name, work, calls in rows:
        case(f"{name} among n {noun}", size, work)(partial(repeat, fill, calls))


def once(fill, step, cluster, n):
    filled = fill(cluster, n)
    with timed():
        step(cluster, filled)


def stack(cluster, n, *, ordered=False):
    files = [stack_file(n, chain=ordered)]
    deployed = cluster.stacks.deploy("a", files, resolve_image="never", ordered=ordered)
    deployed.wait_converged()
    return deployed


def size_only(cluster, n):
    return n


def ended_map(cluster, n, *, item=1):
    job = cluster.map("m", "work:root", [item] * n, max_concurrent=4)
    assert len(list(job.as_completed())) == n
    return job


def retry(cluster, job):
    job.retry_failed()
    list(job.as_completed())


def scale_down(cluster, service):
    service.scale(0)
    service.wait_converged()


def remove_each(cluster, handles):
    for handle in handles:
        handle.remove(wait=True)


def update_listed(transaction):
    items = transaction.objects(Item)
    for item in items.list():
        items.update(item, grow(item.spec))


def read_watch(cluster, items):
    count = len(items.list())
    with items.watch() as changes:
        list(islice(changes, count))


def diff_stack(cluster, _):
    cluster.stacks.diff("a", ["stack.yml"], resolve_image="never")


for name, size, fill, step in (
    ("scale n tasks to 0", 30, large_service, scale_down),
    ("remove n services", 15, services, remove_each),
    ("map n items, and stream the results", 30, size_only, ended_map),
    ("as_completed() of n ended indexes", 30, ended_map, lambda _, job: list(job.as_completed())),
    ("results() of n indexes", 30, ended_map, lambda _, job: job.results()),
    ("retry_failed() of n indexes", 30, partial(ended_map, item=-1), retry),
    ("deploy a stack of n", 10, size_only, stack),
    ("diff a stack of n", 10, stack, diff_stack),
    ("export a stack of n", 10, stack, lambda cluster, _: cluster.stacks.export("a")),
    ("remove a stack of n", 10, stack, lambda _, deployed: deployed.remove()),
    ("create n objects in a transaction", 100, size_only, objects),
    ("transact on n listed objects", 50, objects, lambda c, _: c.transact(update_listed)),
    ("watch n objects", 100, objects, read_watch),
    ("remove_all of n objects", 200, objects, lambda _, items: items.remove_all(prefix="i")),
):
    case(name, size)(partial(once, fill, step))


@case("create, list and remove n secrets", 30)
def secrets(cluster, n):
    with timed():
        for i in range(n):
            cluster.secrets.create(f"s{i}", bytes(100))
        for secret in cluster.secrets.list():
            secret.remove()


@case("rotate a secret of n services", 8)
def rotate(cluster, n):
    cluster.secrets.create("key", b"1")
    services(cluster, n, secrets=["key"], update_monitor=0.001)
    with timed():
        cluster.secrets.rotate("key", b"2")


@case("n networks, each with a service", 10)
def networks(cluster, n):
    with timed():
        for i in range(n):
            cluster.networks.create(f"n{i}")
            service = cluster.services.create(f"s{i}", image="serve", networks=[f"n{i}"])
        service.wait_converged()


@case("hold n locks, and release them", 30)
def locks(cluster, n):
    with timed(), ExitStack() as held:
        for i in range(n):
            held.enter_context(cluster.lock(f"l{i}", ttl=600))


@case("create and remove n credentials", 20)
def credentials(cluster, n):
    with timed():
        for i in range(n):
            cluster.credentials.create(f"c{i}", Grants(read=["Item"]))
        for i in range(n):
            cluster.credentials.remove(f"c{i}")


cases.sort(key=lambda one: one.subject)


@cases.add("a node", "open a state of n services", 15)
def reopen(n):
    folder = tempfile.mkdtemp(dir=".")
    with Cluster.init(state_dir=folder, executor=executor()) as cluster:
        services(cluster, n)
    with timed(), Cluster.open(folder, executor=executor()) as cluster:
        cluster.services.get("s0")


@cases.add("a node", "a job of n processes with results", 10)
def run_processes(n):
    command = ["sh", "-c", 'echo 1 > "$PYSWARM_RESULT_FILE"']
    keywords = {"mode": "replicated-job", "max_concurrent": 4, "result_limit": 100}
    with Cluster.init() as cluster, timed():
        cluster.services.create("a", command=command, replicas=n, **keywords).wait_converged()


@cases.add("a node", "a map of n items in processes", 2)
def map_processes(n):
    with Cluster.init() as cluster, timed():
        cluster.map("a", "math:sqrt", range(n), max_concurrent=2).wait_converged()
