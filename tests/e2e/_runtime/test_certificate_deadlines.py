"""Health, the log and the metrics report a certificate's end while there is time to act."""

import re
from functools import partial
from pathlib import Path

import pytest
import trio
from prometheus_client import CollectorRegistry

from pyswarm import Cluster, DeadlineExceeded, TlsNetwork, Unavailable
from pyswarm._api.sdk.backends.local import startup
from pyswarm._runtime import certificate_check
from pyswarm.ca import renewal
from support.expiring import (
    DAY_S,
    intermediate_ending_in,
    move_clock as move_clock,
    root_ending_in,
    signed_by,
    with_key,
)
from support.swarms import WAIT_S, executor, until

MONITORING = (Path(__file__).parents[3] / "docs/how-to/monitor.md").read_text()


@pytest.fixture(autouse=True)
def without_waiting(monkeypatch):
    monkeypatch.setattr(startup, "CHECK_EVERY_S", 0.05)
    monkeypatch.setattr(certificate_check, "FAILING_S", 0.1)
    monkeypatch.setattr(renewal, "retry_delay", lambda *_: 0.1)


def options(name):
    return {"name": name, "listen_addr": "127.0.0.1:0", "executor": executor()}


def gauge(cluster, name, **labels):
    registry = CollectorRegistry()
    registry.register(cluster.collector())
    return registry.get_sample_value(name, labels)


async def until_reported(cluster, caplog, code, severity, pattern):
    """Wait until health and the log have the problem, and check that an alert would fire."""

    async def is_reported():
        problems = (await cluster.health()).problems
        return any(one.code == code and re.search(pattern, one.message) for one in problems)

    await until(is_reported)
    await until(lambda: bool(re.search(f"{severity.upper()}.*problem.*code={code} ", caplog.text)))
    assert gauge(cluster, "pyswarm_problems", code=code, severity=severity) >= 1
    alerted = "|".join(re.findall(r'pyswarm_problems\{code=~"(.*?)"', MONITORING))
    assert severity == "error" or re.fullmatch(alerted.replace("\\|", "|"), code)


async def is_quiet(cluster):
    codes = {problem.code for problem in (await cluster.health()).problems}
    return codes.isdisjoint({"certificate", "certificate-expiring", "rotation-stuck"})


async def test_a_root_is_reported_until_it_is_rotated(move_clock, caplog):
    async with Cluster.init(**options("a"), **with_key(root_ending_in(91 * DAY_S))) as cluster:
        assert await is_quiet(cluster)
        left_s = gauge(cluster, "pyswarm_certificate_left_seconds", certificate="root")
        assert round(left_s / DAY_S) == 91
        move_clock(2 * DAY_S)
        await until_reported(cluster, caplog, "certificate-expiring", "warning", "root.*--rotate")
        move_clock(78 * DAY_S)
        await until_reported(cluster, caplog, "certificate", "error", "root.*--rotate")
        assert (await cluster.health()).is_ready
        await (await cluster.rotate_ca()).wait(timeout=WAIT_S)
        assert await is_quiet(cluster)
        assert caplog.text.count("certificate.problem") == 2


@pytest.mark.long
async def test_an_intermediate_is_reported_until_the_ca_has_another(move_clock, caplog):
    root, requests = root_ending_in(1000 * DAY_S), []
    signer = intermediate_ending_in(20 * DAY_S, root)
    network = TlsNetwork(external_ca=lambda one: requests.append(one) or signed_by(signer, one))
    async with Cluster.init(**options("a"), network=network, root_cert=root.cert_pem) as cluster:
        await until_reported(cluster, caplog, "certificate-expiring", "warning", "intermediate")
        await until(lambda: len(requests) >= 2)
        await trio.sleep(0.5)
        assert len(requests) == 2, "a renewal that does not help is not repeated at once"
        signer = intermediate_ending_in(500 * DAY_S, root)
        move_clock(3700)
        await until(partial(is_quiet, cluster))
        left_s = gauge(cluster, "pyswarm_certificate_left_seconds", certificate="intermediate")
        assert round(left_s / DAY_S) == 500


@pytest.mark.long
async def test_failing_renewals_are_reported_with_their_cause(move_clock, caplog):
    root, is_sealed = root_ending_in(1000 * DAY_S), False

    def sign(request):
        if is_sealed:
            raise Unavailable("the vault is sealed")
        return signed_by(root, request)

    network = TlsNetwork(external_ca=sign)
    async with Cluster.init(**options("a"), network=network, root_cert=root.cert_pem) as cluster:
        async with Cluster.join(cluster.addr, await cluster.join_token("worker"), **options("w")):
            is_sealed, worker = True, await cluster.nodes.get("w")
            await worker.promote()
            await until_reported(cluster, caplog, "certificate-expiring", "warning", "w:.*sealed")
            await worker.demote()
            await until(partial(is_quiet, cluster))
        move_clock(85 * DAY_S)
        await until_reported(cluster, caplog, "certificate", "error", "a:.*keep failing.*sealed")
        is_sealed = False
        await until(partial(is_quiet, cluster))


@pytest.mark.long
async def test_a_stuck_rotation_names_the_node_that_it_waits_for(monkeypatch, caplog):
    async with Cluster.init(**options("a")) as cluster:
        async with Cluster.join(cluster.addr, await cluster.join_token("worker"), **options("w")):
            pass
        await cluster.rotate_ca()
        await trio.sleep(0.2)
        assert await is_quiet(cluster)
        monkeypatch.setattr(certificate_check, "STUCK_S", 0.1)
        await until_reported(cluster, caplog, "rotation-stuck", "warning", "waits for w;.*remove")
        await (await cluster.nodes.get("w")).remove(force=True)
        await until(partial(is_quiet, cluster))


@pytest.mark.long
async def test_a_rotation_that_waits_for_the_ca_does_not_blame_the_nodes(monkeypatch, caplog):
    root, is_sealed = root_ending_in(1000 * DAY_S), False

    def sign(request):
        if is_sealed:
            raise Unavailable("the CA is sealed")
        return signed_by(root, request)

    monkeypatch.setattr(certificate_check, "STUCK_S", 0.1)
    async with Cluster.init(**options("a"), network=TlsNetwork(external_ca=sign)) as cluster:
        rotation = await cluster.rotate_ca(cert=root.cert_pem)
        is_sealed = True
        await until_reported(cluster, caplog, "rotation-stuck", "warning", "for a;.*external CA")
        assert "remove" not in caplog.text
        with pytest.raises(DeadlineExceeded, match=r"it waits for a\b"):
            await rotation.wait(timeout=0.1)


@pytest.mark.long
async def test_a_manager_that_cannot_sign_renews_through_another():
    root = root_ending_in(1000 * DAY_S)
    network = TlsNetwork(external_ca=partial(signed_by, root))
    async with (
        Cluster.init(**options("a"), network=network) as cluster,
        Cluster.join(cluster.addr, await cluster.join_token("manager"), **options("b")) as other,
    ):
        await other.wait_ready(timeout=WAIT_S)
        rotation = await cluster.rotate_ca(cert=root.cert_pem)
        assert (await rotation.wait(timeout=WAIT_S)).renewed == 2
