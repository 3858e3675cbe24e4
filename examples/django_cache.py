"""A cache backend for Django, which shares sessions and counters without Redis.

    CACHES = {
        "default": {
            "BACKEND": "django_cache.PyswarmCache",
            "LOCATION": "pyswarm://10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001",
            "OPTIONS": {"SECRET": os.environ["SECRET"], "NAMESPACE": "shop"},
        }
    }

``LOCATION`` is any address that ``Cluster.connect`` accepts. Every write is replicated, and nothing
is evicted before its timeout, so this suits small values that matter rather than rendered pages.
Values are pickled, so whoever may write them can run code in the application.
"""

import asyncio
import functools
import os
import pickle
import threading
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

import pyswarm
from pyswarm.blocking import Cluster, Objects


@dataclass(frozen=True)
class CacheEntry:
    data: bytes


connecting = threading.Lock()


@functools.cache
def connection(pid: int, location: str, secret: str | None) -> Cluster:
    """Django creates a backend for each thread. Those of one process share a connection."""
    return Cluster.connect(location, secret=secret).start()


class PyswarmCache(BaseCache):
    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        options = params.get("OPTIONS", {})
        self.location, self.secret = location, options.get("SECRET")
        self.prefix = f"{options.get('NAMESPACE', 'default')}/"

    @property
    def cluster(self) -> Cluster:
        with connecting:
            return connection(os.getpid(), self.location, self.secret).with_timeout("10s")

    @property
    def entries(self) -> Objects[CacheEntry]:
        return self.cluster.objects(CacheEntry)

    def _name(self, key: Any, version: int | None) -> str:
        name = f"{self.prefix}{self.make_and_validate_key(key, version)}"
        # An object's name has at most 255 characters, so longer keys end in their hash.
        return name if len(name) < 255 else name[:191] + sha256(name.encode()).hexdigest()

    def _deadline(self, timeout: Any) -> float | None:
        timeout = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if timeout is None else self.cluster.now() + timeout

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        entry = self.entries.get(self._name(key, version), default=None)
        return default if entry is None else pickle.loads(entry.spec.data)

    def set(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        name, entry = self._name(key, version), CacheEntry(pickle.dumps(value))
        self.entries.apply(name, entry, expires_at=self._deadline(timeout))

    def add(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        name, entry = self._name(key, version), CacheEntry(pickle.dumps(value))
        try:
            self.entries.create(name, entry, expires_at=self._deadline(timeout))
        except pyswarm.AlreadyExists:
            return False
        return True

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        try:
            self.entries.renew(self._name(key, version), expires_at=self._deadline(timeout))
        except pyswarm.NotFound:
            return False
        return True

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """Add atomically. The update keeps the deadline, so a rate limit's window ends in time."""

        def add(entry: CacheEntry) -> CacheEntry:
            return CacheEntry(pickle.dumps(pickle.loads(entry.data) + delta))

        try:
            return pickle.loads(self.entries.modify(self._name(key, version), add).data)
        except pyswarm.NotFound:
            raise ValueError(f"Key '{key}' not found") from None

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """Django's default is not atomic."""
        return await asyncio.to_thread(self.incr, key, delta, version)

    def delete(self, key: Any, version: int | None = None) -> bool:
        try:
            self.entries.remove(self._name(key, version))
        except pyswarm.NotFound:
            return False
        return True

    def clear(self) -> None:
        self.entries.remove_all(prefix=self.prefix)
