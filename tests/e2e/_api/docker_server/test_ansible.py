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

SPECS = "service inspect -f '{{json .Spec}}' web exporter shop_cart"


@pytest.fixture
def daemon():
    with engine("docker", has_network=True) as one:
        daemon = Daemon(one)
        yield daemon
        daemon.kill()


def play(name, address, home, **variables):
    variables |= {"address": address, "image": IMAGE}
    playbook = Path(__file__).with_name(name)
    settings = {"HOME": str(home), "ANSIBLE_PIPELINING": "1", "LC_ALL": "C.UTF-8"}
    done = subprocess.run(
        ["ansible-playbook", "--diff", "--extra-vars", json.dumps(variables), playbook],
        env={"PATH": os.environ["PATH"], "DOCKER_HOST": address, **settings},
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

    assert "changed=8 " in play("playbook.yml", daemon.address, daemon.folder)
    before, specs = containers(), daemon(SPECS)
    assert daemon(f"exec {min(before[0])} cat /run/secrets/password") == "swordfish"
    assert "toolbox" in daemon("inspect -f '{{.NetworkSettings.Networks.back.Aliases}}' tool")
    output = play("playbook.yml", daemon.address, daemon.folder)
    assert "changed=0 " in output, output
    assert (containers(), daemon(SPECS)) == (before, specs)


@pytest.mark.parametrize("server", ["dockerd", "pyswarm"])
def test_a_custom_root_and_the_host_network_report_changes_but_make_none(daemon, server):
    address = daemon.engine.address if server == "dockerd" else daemon.address
    root = RootCA.create(time.time())
    keys = {"root_cert": root.cert_pem.decode(), "root_key": root.key_pem.decode()}

    def run():
        output = play("always_changed.yml", address, daemon.folder, **keys)
        assert "changed=2 " in output, output
        daemon.until(f"-H {address} swarm ca", lambda text: text == keys["root_cert"].strip())
        spec = daemon(f"-H {address} service inspect -f '{{{{json .Spec}}}}' exporter")
        return spec, daemon.until(f"-H {address} ps -q", bool)

    assert run() == run()
