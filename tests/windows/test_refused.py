"""What needs Unix says so on Windows, and leaves nothing behind."""

import pytest
from click.testing import CliRunner

import pyswarm
from pyswarm import BackupPolicy, CallableExecutor, ContainerExecutor, ProcessExecutor, new_secret
from pyswarm.blocking import Cluster, Daemon
from pyswarm.cli.commands import pyswarm as command
from pyswarm.errors import Unimplemented
from pyswarm.storage import FileDirectory
from pyswarm.testing import LocalSwarm
from support.documented import BLOCK, ROOT
from support.swarms import until

NEEDS_UNIX = "needs Linux or macOS"

CALLS = {
    "init": lambda: Cluster.init(state_dir="state"),
    "open": lambda: Cluster.open("state"),
    "form": lambda: Cluster.form("state", peers=["127.0.0.1"], secret=new_secret()),
    "shared": lambda: Cluster.open_or_init("state", shared=True),
    "own_process": lambda: Cluster.init(own_process=True),
    "backup": lambda: Cluster.init(backup=BackupPolicy("backup", secret=new_secret())),
    "restore": lambda: pyswarm.restore("backup", "state"),
    "processes": ProcessExecutor,
    "containers": lambda: ContainerExecutor("unix:///engine.sock"),
    "raft on disk": lambda: FileDirectory.open("state"),
    "control socket": lambda: Cluster.connect("unix://control.sock"),
    "path": lambda: Cluster.connect(r"C:\state\control.sock"),
    "named pipe": lambda: Cluster.connect("npipe:////./pipe/no_engine"),
    "daemon": lambda: Daemon.connect("unix://control.sock"),
}

METHODS = {
    "backup": lambda cluster: cluster.backup("backup"),
    "ports": lambda cluster: cluster.services.create("web", image="web", ports=["8080:80"]),
    "added ports": lambda cluster: cluster.services.create("web", image="web", replicas=0).update(
        ports=["8080:80"]
    ),
    "processes": lambda cluster: cluster.services.create("web", command=["program"]),
    "run": lambda cluster: cluster.run(["program"]),
    "call": lambda cluster: cluster.call("math:factorial", 5),
    "dashboard": lambda cluster: cluster.web("127.0.0.1:0"),
    "command": lambda cluster: cluster.singleton("one", command=["program"]),
}


@pytest.fixture(autouse=True)
def directory_stays_empty(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", CALLS)
def test_a_call_is_refused(name):
    with pytest.raises(Unimplemented, match=NEEDS_UNIX), CALLS[name]():
        pass


@pytest.mark.parametrize("name", METHODS)
def test_a_method_is_refused_and_the_node_keeps_running(name):
    with Cluster.init() as cluster:
        with pytest.raises(Unimplemented, match=NEEDS_UNIX), METHODS[name](cluster):
            pass
        assert cluster.secrets.create("key", b"x").name == "key"


@pytest.mark.parametrize("settings", ["image: host", "image: web, ports: ['8080:80']"])
def test_a_stack_is_refused(settings, tmp_path_factory):
    file = tmp_path_factory.mktemp("stack") / "stack.yml"
    file.write_text(f"services: {{web: {{command: program, {settings}}}}}", encoding="utf-8")
    with Cluster.init() as cluster:
        with pytest.raises(Unimplemented, match=NEEDS_UNIX):
            cluster.stacks.deploy("shop", file)
        assert not cluster.services.list()


@pytest.mark.parametrize(
    ("page", "index"), [("README.md", 0), ("README.md", 3), ("docs/how-to/controllers.md", 0)]
)
def test_an_example_with_processes_fails_instead_of_waiting(page, index):
    text = BLOCK.findall((ROOT / page).read_text(encoding="utf-8"))[index]
    with pytest.raises((Unimplemented, AssertionError), match=NEEDS_UNIX):
        exec(text, {"__name__": __name__})


def test_processes_are_accepted_once_another_node_has_joined():
    executor = CallableExecutor({"host": lambda task: task.wait_stop(None)})
    with Cluster.init(listen_addr="127.0.0.1:0") as first:
        web = first.services.create(
            "web", command=["program"], replicas=0, constraints=["node.role==worker"]
        )
        with pytest.raises(Unimplemented, match=NEEDS_UNIX):
            web.scale(1)
        token = first.join_token("worker")
        with Cluster.join(first.addr, token, listen_addr="127.0.0.1:0", executor=executor):
            web.scale(1)
            web.wait_converged(timeout=60)
            assert len(web.running()) == 1


async def test_a_local_swarm_on_disk_is_refused():
    with pytest.raises(Unimplemented, match=NEEDS_UNIX):
        async with LocalSwarm(managers=1, workers=0, state_dir="state"):
            pass


async def test_a_task_with_a_port_that_another_manager_accepted_is_rejected(monkeypatch, caplog):
    monkeypatch.setattr("pyswarm._api.sdk.backends.local.member.IS_WINDOWS", False)
    executor = CallableExecutor({"idle": lambda task: task.wait_stop(None)})
    async with pyswarm.Cluster.init(listen_addr="127.0.0.1:0", executor=executor) as cluster:
        await cluster.services.create("web", image="idle", ports=["8080:80"])

        async def is_rejected():
            return any(NEEDS_UNIX in task.status.err for task in await cluster.tasks.list())

        await until(is_rejected)
    assert NEEDS_UNIX in caplog.text


@pytest.mark.parametrize(
    "line",
    [
        "daemon --state-dir state",
        "demo",
        "status",
        "swarm init",
        "exec web sh",
        "volume ls",
        "lock run deploy program",
        "backup . backup",
        "restore . state",
    ],
)
def test_a_command_is_refused(line, tmp_path):
    runner = CliRunner(env={"XDG_STATE_HOME": str(tmp_path), "PYSWARM_ON": None})
    result = runner.invoke(command, line, catch_exceptions=False)
    assert result.exit_code == 1 and NEEDS_UNIX in result.output, result.output
