"""Real resolvers in a process task find every address of a name, also while its node is away."""

import os
import shutil
import signal
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from pyswarm import ProcessExecutor
from pyswarm._io.dataplane.overlay import missing
from pyswarm.blocking import Cluster
from support.server import HOST, on_private_host, sh, shell_service, soon

pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(missing()), reason=missing())]

C_PROGRAM = r"""
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **words) {
    struct addrinfo *one, hints = {.ai_family = AF_INET, .ai_socktype = SOCK_STREAM};
    if (getaddrinfo(words[1], 0, &hints, &one)) return 1;
    for (; one; one = one->ai_next) puts(inet_ntoa(((struct sockaddr_in *)one->ai_addr)->sin_addr));
}
"""
GO_PROGRAM = """
package main
import ("fmt"; "net"; "os")
func main() {
    addresses, _ := net.LookupHost(os.Args[1])
    for _, address := range addresses { fmt.Println(address) }
}
"""
C_ARES_PROGRAM = """
import pycares, queue, socket, sys
results, channel = queue.Queue(), pycares.Channel()
channel.getaddrinfo(sys.argv[1], 80, family=socket.AF_INET, callback=lambda *all: results.put(all))
print(*(node.addr[0].decode() for node in results.get()[0].nodes))
"""
BUILD = """cd /srv; gcc -o glibc resolve.c; musl-gcc -static -o musl resolve.c
CGO_ENABLED=0 GOCACHE=/srv/cache GOPROXY=off GOTOOLCHAIN=local go build -o go resolve.go"""
SLEEPER = {"command": ["sleep", "800"], "networks": ["back"], "stop_grace_period": 0}


@pytest.mark.release
@pytest.mark.skipif(
    not (shutil.which("musl-gcc") and shutil.which("go") and find_spec("pycares")),
    reason="needs musl-gcc, go and pycares",
)
@pytest.mark.parametrize("shares_network", ["", "1"])
@on_private_host
def test_glibc_musl_c_ares_and_go_find_every_task(shares_network):
    def check(resolver, name):
        expected = sorted(cluster.resolve(name).addresses)
        assert len(expected) == 5
        soon(lambda: sorted(task(f"{resolver} {name}").split()) == expected, 10)

    os.environ["PYSWARM_HOST_NETWORK"] = shares_network
    for suffix, text in {"c": C_PROGRAM, "go": GO_PROGRAM, "py": C_ARES_PROGRAM}.items():
        Path(f"/srv/resolve.{suffix}").write_text(text)
    sh(f"{BUILD}; echo 192.0.2.7 api tasks.api >> /etc/hosts")
    with Cluster.init(listen_addr=f"{HOST}:2377") as cluster:
        cluster.networks.create("back")
        options = {"replicas": 5, "endpoint_mode": "dnsrr", "update_parallelism": 0, **SLEEPER}
        api = cluster.services.create("api", update_monitor=0.1, **options)
        task = shell_service(cluster, "client", networks=["back"])
        for _ in range(2):
            api.update(force=True)
            api.wait_converged(timeout=300)
            for resolver in (
                "/srv/glibc",
                "/srv/musl",
                "/srv/go",
                f"{sys.executable} /srv/resolve.py",
            ):
                for name in ("api", "tasks.api"):
                    check(resolver, name)
        assert len({task("/srv/go api").split()[0] for _ in range(20)}) == 5


def open_node():
    executor = ProcessExecutor(live_restore=True)
    return Cluster.open_or_init("/run/state", listen_addr=f"{HOST}:2377", executor=executor)


@on_private_host
def test_names_with_several_addresses_resolve_while_the_node_is_away():
    def check(*, is_in_file):
        soon(lambda: ("tasks.api" in task("cat /etc/hosts")) == is_in_file, pause=0.05)
        # With only loopback, AI_ADDRCONFIG makes a query for IPv4 alone (`ahostsv4`) fail.
        assert len(task("getent ahosts tasks.api | grep STREAM").splitlines()) == 2

    with open_node() as cluster:
        cluster.networks.create("back")
        cluster.services.create("api", replicas=2, **SLEEPER).wait_converged(timeout=300)
        task = shell_service(cluster, "client", networks=["back"])
        check(is_in_file=False)
    check(is_in_file=True)
    with subprocess.Popen([sys.executable, __file__]) as node:
        try:
            check(is_in_file=False)
        finally:
            node.kill()
    check(is_in_file=True)


@on_private_host
def test_a_task_that_does_not_ask_the_nodes_server_finds_all_names_in_its_hosts_file():
    with Cluster.init(listen_addr=f"{HOST}:2377") as cluster:
        cluster.networks.create("back")
        cluster.services.create("api", replicas=2, **SLEEPER).wait_converged(timeout=300)
        cluster.configs.create("resolver", b"nameserver 127.0.0.1\n")
        configs = ["source=resolver,target=/etc/resolv.conf"]
        tasks = [shell_service(cluster, "mounting", networks=["back"], configs=configs)]
        sh("echo 'hosts: files # dns' > /etc/nsswitch.conf")
        tasks.append(shell_service(cluster, "plain", networks=["back"]))
        for task in tasks:
            assert len(task("getent ahostsv4 tasks.api | grep STREAM").splitlines()) == 2


if __name__ == "__main__":
    with open_node():
        signal.pause()
