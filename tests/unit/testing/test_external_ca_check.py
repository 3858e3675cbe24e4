"""``check_external_ca`` passes working CAs, and names the mistake of others."""

from __future__ import annotations

import time

import attrs
import pytest
import trio
from cryptography import x509

from pyswarm.testing import check_external_ca
from support.pki import CLIENT, SERVER, Authority, purposes

pytestmark = pytest.mark.virtual_time

ROOT = Authority.root()
ISSUING = ROOT.child()
sign = ISSUING.sign_verbatim


def always(**fields):
    return lambda r: ROOT.load().sign(r.csr, attrs.evolve(r.identity, **fields), time.time())


def cached_by(key):
    answers = {}
    return lambda request: answers.setdefault(key(request), sign(request))


def refuses_managers(request):
    if request.identity.is_manager:
        raise PermissionError
    return sign(request)


def with_one_buffer():
    requests = []

    async def racing(request):
        requests.append(request)
        await trio.sleep(0.1)
        return sign(requests[-1])

    return racing


async def hangs(request):
    await trio.sleep_forever()


CONSTRAINED = ROOT.child("team", x509.NameConstraints([x509.DNSName("team.example")], None))
MISTAKES = {
    "always a manager": (always(role="manager"), "a worker: .*different identity"),
    "always a worker": (always(role="worker"), "a manager: .*different identity"),
    "a fixed swarm": (always(swarm_id="fixed"), "swarm 'fixed' instead of"),
    "a fixed node": (always(node_id="probe"), "different identity"),
    "another root": (Authority.root().sign_verbatim, "not signed by"),
    "no intermediate": (attrs.evolve(ISSUING, chain=b"").sign_verbatim, "not signed by"),
    "refuses managers": (refuses_managers, "a manager: .*PermissionError"),
    "repeats its answer": (cached_by(lambda _: 0), "a renewal: .*different key"),
    "caches by node": (cached_by(lambda r: r.identity), "a renewal: .*different key"),
    "a race": (with_one_buffer(), "concurrent requests: .*different key"),
    "for servers": (lambda r: sign(r, purposes(SERVER)), "clientAuth"),
    "for clients": (lambda r: sign(r, purposes(CLIENT)), "a worker: .*serverAuth"),
    "name constraints": (CONSTRAINED.sign_verbatim, "name constraint"),
    "a fast clock": (lambda r: sign(r, begin=time.time() + 600), "not valid yet"),
    "a dict": (lambda r: {"certificate": sign(r)}, "returned dict"),
    "an error page": (lambda r: "<h1>502</h1>", "cannot be read"),
    "hangs": (hangs, "did not answer within 5 s"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
async def test_the_check_names_the_mistake(mistake):
    function, message = MISTAKES[mistake]
    with pytest.raises(AssertionError, match=message):
        await check_external_ca(function, ROOT.pem)


async def test_working_cas_pass():
    await check_external_ca(always(), ROOT.pem.decode())
    await check_external_ca(sign, ISSUING.pem)


async def test_a_slow_ca_need_not_backdate_or_have_an_exact_clock():
    async def slow(request):
        await trio.sleep(4)  # the real clock does not advance with this
        return sign(request, begin=time.time() + 4 + 1.5)

    await check_external_ca(slow, ROOT.pem)
