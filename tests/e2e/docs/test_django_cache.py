"""``examples/django_cache.py`` under Django's own tests of cache backends.

Only Django's source distribution has them. ``.ci/run`` downloads it to ``build/ci``.
"""

import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from pyswarm import Grants
from pyswarm.blocking import Cluster

ROOT = Path(__file__).parents[3]

CASE = """
import os
from django.core.cache import cache
from django.test import TestCase, override_settings
from cache import tests

@override_settings(CACHES=tests.caches_setting_for_tests(
    BACKEND="django_cache.PyswarmCache",
    LOCATION=os.environ["LOCATION"],
    OPTIONS={"SECRET": os.environ["SECRET"]},
    exclude={"cull", "zero_cull"},
))
class PyswarmCacheTests(tests.BaseCacheTests, TestCase):
    def test_long_keys_stay_apart(self):
        values = {"k" * 245 + end: end for end in "ab"}
        cache.set_many(values)
        self.assertEqual(cache.get_many(values), values)
"""


@pytest.mark.release
@pytest.mark.real_time
def test_the_backend_passes_djangos_cache_tests(tmp_path):
    name = f"django-{pytest.importorskip('django').__version__}"
    if not (source := ROOT / "build" / "ci" / f"{name}.tar.gz").exists():
        pytest.skip(f"needs {source}")
    needed = tuple(
        f"{name}/tests/{part}" for part in ("cache/", "runtests.py", "test_sqlite.py", "urls.py")
    )
    with tarfile.open(source) as archive:
        archive.extractall(tmp_path, (one for one in archive if one.name.startswith(needed)))
    tests = tmp_path / name / "tests"
    (tests / "gis_tests").mkdir()  # the runner looks into it
    (tests / "cache" / "test_pyswarm.py").write_text(CASE)
    with Cluster.init(listen_addr="127.0.0.1:0") as cluster:
        variables = {
            "PYTHONPATH": str(ROOT / "examples"),
            "LOCATION": f"pyswarm://{cluster.addr}",
            "SECRET": cluster.credentials.create("django", Grants(write=["CacheEntry"])),
        }
        command = [sys.executable, tests / "runtests.py", "--parallel=1", "cache.test_pyswarm"]
        result = subprocess.run(
            command,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
    print(result.stderr)
    assert result.returncode == 0
    ran, skipped = re.search(r"Ran (\d+) tests.*skipped=(\d+)", result.stderr, re.DOTALL).groups()
    assert int(ran) - int(skipped) >= 52  # the tests of eviction are skipped
