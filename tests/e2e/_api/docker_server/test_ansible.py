"""Ansible's ``community.docker`` sets up a swarm through the daemon."""

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from pyswarm._io.dataplane.overlay import missing
from pyswarm.ca import RootCA
from support.containers import Daemon
from support.engines import IMAGE, engine

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not shutil.which("ansible-playbook"), reason="needs Ansible"),
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

EXPORTER_SPEC = "service inspect -f '{{json .Spec}}' exporter"


@pytest.fixture
def daemon():
    with engine("docker", has_network=True) as one:
        daemon = Daemon(one)
        yield daemon
        daemon.kill()


def play(daemon, root):
    variables = {
        "address": daemon.address,
        "image": IMAGE,
        "root_cert": root.cert_pem.decode(),
        "root_key": root.key_pem.decode(),
    }
    playbook = Path(__file__).with_name("playbook.yml")
    settings = {"HOME": str(daemon.folder), "ANSIBLE_PIPELINING": "1", "LC_ALL": "C.UTF-8"}
    done = subprocess.run(
        ["ansible-playbook", "--diff", "--extra-vars", json.dumps(variables), playbook],
        env={"PATH": os.environ["PATH"], "DOCKER_HOST": daemon.address, **settings},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_second_run_of_a_playbook_changes_nothing(daemon):
    def containers():
        return [daemon.running(name, 1) for name in ("web", "exporter", "shop_cart")]

    root = RootCA.create(time.time())
    assert "changed=7 " in play(daemon, root)
    before, spec = containers(), daemon(EXPORTER_SPEC)
    assert daemon("swarm ca") == root.cert_pem.decode().strip()
    assert daemon(f"exec {min(before[0])} cat /run/secrets/password") == "swordfish"
    assert "toolbox" in daemon("inspect -f '{{.NetworkSettings.Networks.back.Aliases}}' tool")
    output = play(daemon, root)
    assert "changed=0 " in output, output
    assert (containers(), daemon(EXPORTER_SPEC)) == (before, spec)
