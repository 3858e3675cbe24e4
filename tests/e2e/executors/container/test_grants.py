"""The identity of a container with grants, on a real engine."""

import os
import subprocess
import sys

import pytest

from pyswarm import ContainerExecutor, Grants
from pyswarm.blocking import Cluster
from support.containers import WITH_PYTHON
from support.credentials import TASK, Report
from support.engines import NAMES, engine
from support.swarms import WAIT_S

pytestmark = pytest.mark.release


WORKER = """
import sys, time
from pyswarm import ContainerExecutor, blocking

address, token, state, engine = sys.argv[1:]
options = {"executor": ContainerExecutor(engine), "listen_addr": "127.0.0.1:0"}
with blocking.Cluster.join(address, token, state_dir=state, **options):
    time.sleep(1000)
"""


@pytest.mark.parametrize("name", NAMES)
def test_a_container_on_an_internal_network_keeps_its_identity_if_its_node_dies(name, tmp_path):
    def ask(number):
        cluster.objects(Report).apply("question", Report(number))
        answer.wait_for(lambda current: current.spec.rows == number, timeout=WAIT_S)
        return answer.updated_by.user

    with engine(name) as one, Cluster.init(listen_addr="127.0.0.1:0") as cluster:
        answer = cluster.objects(Report).create("answer", Report())
        cluster.networks.create("inner", internal=True)
        cluster.services.create(
            "echo",
            command=[os.path.basename(sys.executable), "-c", TASK],
            networks=["inner"],
            read_only=True,
            stop_grace_period=0,
            constraints=["node.role==worker"],
            grants=Grants(read={Report: "question"}, write={Report: "answer"}),
            **WITH_PYTHON,
        )
        arguments = [cluster.addr, cluster.join_token(), tmp_path, one.address]
        with subprocess.Popen([sys.executable, "-c", WORKER, *arguments]) as worker:
            try:
                task = ask(1)
            finally:
                worker.kill()
        with Cluster.open(tmp_path, executor=ContainerExecutor(one.address)):
            assert ask(2) == task
