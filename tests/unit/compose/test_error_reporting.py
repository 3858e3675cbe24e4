"""All errors in a file are reported at once, each with its line, path and a suggestion."""

from __future__ import annotations

import pytest

from pyswarm.compose import load_stack
from pyswarm.errors import InvalidArgument

FILE = b"""
servces: {}
services:
  web:
    imge: nginx
    ports: ["80:99999"]
    networks: [frnt]
    secrets: [pasword]
    depends_on: [db]
  db:
    image: postgres
    volumes: ["dat:/data"]
    configs: [site]
    deploy: {replicas: two}
  web: {labels: 3}
networks: {front: {drivr: x}}
secrets: {password: {file: missing}}
volumes: {data: }
"""
SAID = """
web.yml:2: servces: unknown key, did you mean 'services'?
web.yml:5: services.web.imge: unknown key, did you mean 'image'?
web.yml:6: services.web.ports[0]: invalid port: '80:99999'
web.yml:7: services.web.networks[0]: there is no network 'frnt', did you mean 'front'?
web.yml:8: services.web.secrets[0]: there is no secret 'pasword', did you mean 'password'?
web.yml:12: services.db.volumes[0]: there is no volume 'dat', did you mean 'data'?
web.yml:13: services.db.configs[0]: there is no config 'site' (add it to the top-level 'configs:')
web.yml:14: services.db.deploy.replicas: 'two' is not a whole number
web.yml:15: services: key 'web' is defined twice, first on line 4
web.yml:15: services.web.labels: '3' is not a list
web.yml:16: networks.front.drivr: unknown key, did you mean 'driver'?
web.yml:17: secrets.password.file: /missing: no such file
""".strip().splitlines()


def read(path: str) -> bytes:
    if path == "web.yml":
        return FILE
    raise FileNotFoundError(2, "No such file")


def test_every_error_is_reported_with_its_location() -> None:
    with pytest.raises(InvalidArgument) as refused:
        load_stack("shop", ["web.yml"], env={}, read=read, folder="/")
    lines = str(refused.value).splitlines()
    assert [line[: len(raw)] for line, raw in zip(lines, SAID, strict=True)] == SAID
