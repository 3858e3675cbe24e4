"""The stack in ``examples/shop`` goes through a week of operations, under load, on three hosts."""

import os
import select
import shutil
import ssl
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPException, HTTPSConnection
from itertools import count
from pathlib import Path

import pytest

from pyswarm import FailedPrecondition, NotConverged
from pyswarm._io.dataplane.overlay import namespaces
from support.daemon_swarm import IMAGE, PATIENCE_S, DaemonSwarm, until
from support.debian_image import write_image
from support.hosts import NEEDS_HOSTS

NEEDED = "sbin/nginx bin/gunicorn lib/postgresql lib/python3/dist-packages/psycopg2 sbin/nft"
pytestmark = [
    pytest.mark.long,
    pytest.mark.release,
    pytest.mark.alone,
    NEEDS_HOSTS,
    pytest.mark.skipif(
        not all(Path("/usr", name).exists() for name in NEEDED.split()),
        reason="needs nftables, and the packages of examples/shop/Dockerfile",
    ),
]

EXAMPLE = Path(__file__).parents[3] / "examples/shop"
PACKAGES = """busybox-static coreutils dash gunicorn nginx tzdata postgresql-?? postgresql-client-??
python3-gunicorn python3-psycopg2 python3-pkg-resources python3-packaging python3*-minimal
libpython3*-minimal libpython3*-stdlib"""
CLIENTS, INTERVAL_S = 15, 0.25  # 60 requests a second


def new_certificate(directory):
    directory.mkdir()
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop"
    files = ["-keyout", "site.key", "-out", "site.crt"]
    subprocess.run([*request.split(), *files], cwd=directory, check=True, capture_output=True)
    return {path.name: path for path in directory.iterdir()}


class Customers:
    """Clients outside the swarm, which never retry. Two thirds keep their connections."""

    def __init__(self, namespace):
        self.hosts = ["10.99.0.1", "10.99.0.2", "10.99.0.3"]
        self.orders, self.failures = [], []
        self.version = self.certificate = None
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE
        self._stopped = threading.Event()
        self._namespace = os.open(f"/run/netns/{namespace}", os.O_RDONLY)
        self._pool = ThreadPoolExecutor(CLIENTS + 1, "", namespaces.enter, (self._namespace,))
        self.began = time.monotonic()
        self._clients = [self._pool.submit(self._order, number) for number in range(CLIENTS)]

    def close(self):
        self._stopped.set()
        self._pool.shutdown()
        os.close(self._namespace)
        for client in self._clients:
            client.result()

    def _connect(self, number):
        return HTTPSConnection(self.hosts[number % len(self.hosts)], timeout=30, context=self._tls)

    def _order(self, number):
        connection = self._connect(number)
        for serial in count():
            due = self.began + (serial + number / CLIENTS) * INTERVAL_S
            if self._stopped.wait(due - time.monotonic()):
                connection.close()
                return
            order = f"{number}-{serial}"
            if connection.sock and select.select([connection.sock], [], [], 0)[0]:
                connection.close()  # the server has closed it while idle, which every pool checks
            try:
                headers = {"Connection": "close"} if number < CLIENTS // 3 else {}
                connection.request("PUT", f"/orders/{order}", headers=headers)
                self.certificate = connection.sock.getpeercert(binary_form=True)
                response = connection.getresponse()
                if response.status != 200:
                    raise HTTPException(response.status)
                self.version = response.read().decode()
                self.orders.append(order)
            except (OSError, HTTPException) as error:
                self.failures.append(f"{time.strftime('%X')} {order}: {error!r}")
                connection.close()
                connection = self._connect(number)

    def are_served(self):
        """Return whether every client has succeeded in five seconds without a failure."""
        orders, failures = len(self.orders), len(self.failures)
        time.sleep(5)
        served = {order.partition("-")[0] for order in self.orders[orders:]}
        return len(served) == CLIENTS and len(self.failures) == failures

    def lost_orders(self):
        def stored():
            with closing(self._connect(0)) as connection:
                connection.request("GET", "/orders")
                return connection.getresponse().read().decode().split()

        return set(self.orders) - set(self._pool.submit(stored).result())


class Shop:
    """The operator's side of the stack."""

    def __init__(self, cluster, files, image):
        self.cluster, self.files, self.image = cluster, files, image

    def deploy(self, version):
        env = {"IMAGE": self.image, "VERSION": version}
        stack = self.cluster.stacks.deploy(
            "shop", self.files / "stack.yml", env=env, ordered=True, resolve_image="never"
        )
        stack.wait_converged(timeout=PATIENCE_S, check=True)

    def edit(self, name, old, new):
        text = (self.files / name).read_text()
        assert old in text
        (self.files / name).write_text(text.replace(old, new))

    def service(self, name):
        return self.cluster.services.get(f"shop_{name}")

    def hosts_of(self, name):
        tasks = self.service(name).wait_converged(timeout=PATIENCE_S, check=True).tasks
        return Counter(self.cluster.nodes.get(task.node_id).name for task in tasks)

    def busiest_host_without_database(self):
        load, database = self.hosts_of("app") + self.hosts_of("proxy"), self.hosts_of("db")
        return next(host for host, _ in load.most_common() if host not in database)


def planned_work(shop, customers):
    """Do everything that must not fail a request, and yield the name of each finished step."""
    cluster = shop.cluster
    shop.deploy("2")
    until(lambda: customers.version == "2")
    yield "a new version"

    shop.edit("app.py", "def application(", "def misspelt(")
    with pytest.raises(NotConverged, match=r"(?s)shop_app failed: the update was undone.* \| "):
        shop.deploy("3")
    assert customers.version == "2"
    yield "a broken version"

    # The migration is slow, and the new version cannot store an order without it.
    column = "SELECT pg_sleep(10); ALTER TABLE orders ADD IF NOT EXISTS at timestamp;"
    shop.edit("schema.sql", "KEY);", f"KEY); {column}")
    shop.edit("app.py", "def misspelt(", "def application(")
    shop.edit("app.py", "(id) VALUES (%s)", "(id, at) VALUES (%s, now())")
    shop.deploy("4")
    until(lambda: customers.version == "4")
    yield "a migration"

    pair = new_certificate(shop.files / "second")
    cluster.secrets.rotate_together(pair, timeout=PATIENCE_S)
    until(lambda: customers.certificate == ssl.PEM_cert_to_DER_cert(pair["site.crt"].read_text()))
    yield "a new certificate"

    with pytest.raises(FailedPrecondition, match="unexpected end of file"):
        cluster.configs.rotate("shop_nginx.conf", "daemon off", timeout=PATIENCE_S)
    shop.service("proxy").rollback()
    yield "a bad config"

    host = shop.busiest_host_without_database()
    with cluster.nodes.get(host).maintenance(timeout=PATIENCE_S):
        assert host not in shop.hosts_of("app") + shop.hosts_of("proxy")
    yield "a drain"

    for replicas in (5, 2):
        shop.service("app").scale(replicas)
        shop.service("proxy").scale(replicas)
        yield f"{replicas} replicas"

    shop.edit("schema.sql", "SELECT pg_sleep(10);", "")
    shop.deploy("5")
    until(lambda: customers.version == "5")
    assert customers.certificate == ssl.PEM_cert_to_DER_cert(pair["site.crt"].read_text())
    yield "the last version"


@pytest.mark.parametrize(
    ("image", "in_cloud"),
    [("host", False), (IMAGE, False), ("host", True)],
    ids=["processes", "containers", "embedded-behind-nat"],
)
def test_a_week_of_deployments_fails_no_request_and_loses_no_row(image, in_cloud, tmp_path):
    if image == IMAGE:
        if not (shutil.which("dockerd") and shutil.which("docker")):
            pytest.skip("needs Docker")
        write_image(tmp_path / "image.tar", PACKAGES.split(), ["/var/lib/postgresql"])
    with ExitStack() as stack:
        swarm = DaemonSwarm(stack, tmp_path, in_cloud=in_cloud)
        shop = Shop(swarm.cluster, shutil.copytree(EXAMPLE, tmp_path / "shop"), image)
        for name, data in {"db.password": "s3cret", **new_certificate(tmp_path / "first")}.items():
            shop.cluster.secrets.create(name, data)
        shop.deploy("1")
        (database_host,) = shop.hosts_of("db")
        shop.cluster = swarm.connect(database_host)
        customers = stack.enter_context(closing(Customers(swarm.outside)))

        for step in planned_work(shop, customers):
            for placed in map(shop.hosts_of, ("app", "proxy")):
                counts = [placed[host] for host in swarm.hosts]
                assert max(counts) - min(counts) <= 1, step
            print(time.strftime("%X"), step, len(customers.orders), flush=True)
            assert customers.failures == [], step
        until(customers.are_served)
        assert customers.failures == []
        rate = len(customers.orders) / (time.monotonic() - customers.began)

        shop.edit("postgres.sh", "-D shop", "-D shop -c max_connections=50")
        shop.deploy("5")
        until(customers.are_served)
        assert customers.lost_orders() == set()

        victim = shop.busiest_host_without_database()
        swarm.cut_power(victim)
        customers.hosts = [host for host in customers.hosts if host[-1] != victim[-1]]
        until(customers.are_served)
        until(lambda: victim not in shop.hosts_of("app") + shop.hosts_of("proxy"))
        assert customers.lost_orders() == set()
        print(len(customers.orders), "orders;", len(customers.failures), "failed in the outages")
        print(f"{rate:.0f} requests a second")
        assert rate >= 50, "every step has passed, but this machine was too slow for the full load"
