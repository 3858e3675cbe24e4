"""Let Patroni keep the state of a PostgreSQL cluster in a swarm, in place of etcd.

Patroni has no plug-in hook, so copy this file into its package, as ``patroni/dcs/pyswarm.py``. With
this section in each member's configuration, the members form the swarm among themselves:

    pyswarm:
      peers: [10.0.0.5:2377, 10.0.0.6:2377, 10.0.0.7:2377]
      secret: ...                       # from pyswarm.new_secret()
      listen_addr: 10.0.0.5:2377
      data_dir: /var/lib/patroni/swarm  # without it, Patroni is only a client of the peers

The leader's key has a ``ttl`` and is renewed by Patroni's main loop, so a primary that hangs loses
it. Each call ends within ``retry_timeout``, so a primary that is cut off demotes itself in time.
"""

import json
import logging
import time
from dataclasses import dataclass
from typing import Any

from patroni import dcs
from patroni.exceptions import DCSError

from pyswarm import AlreadyExists, CallableExecutor, NotFound, OutOfSequence, SwarmError, blocking


@dataclass
class PatroniKey:
    value: str


def open_swarm(config: dict) -> blocking.Cluster:
    peers, secret = config["peers"], config["secret"]
    if "data_dir" not in config or config.get("patronictl"):
        return blocking.Cluster.connect("pyswarm://" + ",".join(peers), secret=secret).start()
    options = {key: config[key] for key in ("peers", "secret", "name", "listen_addr")}
    options["executor"] = CallableExecutor({})  # the secret must not give a shell on this host
    return blocking.Cluster.form(config["data_dir"], wait_for_leader=False, **options).start()


def call(method: Any, *args: object, raises: bool = False, **options: object) -> Any:
    """Return a call's result, or False if it fails. With ``raises``, an outage is a ``DCSError``,
    which tells Patroni that it has not lost a race, so that it can use its failsafe mode."""
    try:
        return True if (result := method(*args, **options)) is None else result
    except AlreadyExists, NotFound, OutOfSequence:
        return False
    except SwarmError as error:
        if raises:
            raise DCSError(f"the swarm is not available: {error}") from error
        logging.getLogger(__name__).error("the swarm is not available: %s", error)
        return False


class Pyswarm(dcs.AbstractDCS):
    ttl: Any = property(lambda self: self._ttl)

    def __init__(self, config: dict, mpp: Any) -> None:
        super().__init__(config, mpp)
        self._swarm = open_swarm(config)
        self._copy = self._swarm.objects(PatroniKey).cache(stale=True).start()
        self.set_ttl(config.get("ttl") or 30)
        self.set_retry_timeout(config.get("retry_timeout") or 10)

    def set_ttl(self, ttl: int) -> None:
        self._ttl = ttl

    def set_retry_timeout(self, retry_timeout: int) -> None:
        self._keys = self._swarm.with_timeout(retry_timeout).objects(PatroniKey)

    def _load_cluster(self, path: str, loader: Any) -> Any:
        return loader(path)

    def _postgresql_cluster_loader(self, path: str) -> dcs.Cluster:
        def parsed(cls: Any, name: str) -> Any:
            return cls.from_node(keys[name].version, values[name]) if name in keys else None

        keys = {k.name[len(path) :]: k for k in call(self._keys.list, prefix=path, raises=True)}
        values = {name: key.spec.value for name, key in keys.items()}
        members = {}
        for name, key in keys.items():
            if (member := name.removeprefix(self._MEMBERS)) != name:
                members[member] = dcs.Member.from_node(key.version, member, None, values[name])
        if leader := values.get(self._LEADER):
            holder = members.get(leader, dcs.Member(-1, leader, None, {}))
            leader = dcs.Leader(keys[self._LEADER].version, None, holder)
        return dcs.Cluster(
            values.get(self._INITIALIZE),
            parsed(dcs.ClusterConfig, self._CONFIG),
            leader,
            dcs.Status.from_node(values.get(self._STATUS) or values.get(self._LEADER_OPTIME)),
            list(members.values()),
            parsed(dcs.Failover, self._FAILOVER),
            parsed(dcs.SyncState, self._SYNC) or dcs.SyncState.empty(),
            parsed(dcs.TimelineHistory, self._HISTORY),
            json.loads(values.get(self._FAILSAFE, "null")),
        )

    def _mpp_cluster_loader(self, path: str) -> dict[int, dcs.Cluster]:
        raise DCSError("this example does not support Citus")

    def _put(self, name: str, value: str, version: Any = None, **options: Any) -> bool:
        return bool(call(self._keys.apply, name, PatroniKey(value), if_version=version, **options))

    def _create(self, name: str, value: str, **options: Any) -> bool:
        return bool(call(self._keys.create, name, PatroniKey(value), **options))

    def attempt_to_acquire_leader(self) -> bool:
        return self._create(self.leader_path, self._name, ttl=self.ttl, raises=True)

    def _update_leader(self, leader: dcs.Leader) -> bool:
        options = {"version": leader.version, "ttl": self.ttl, "raises": True}
        renewed = leader.name == self._name and self._put(self.leader_path, self._name, **options)
        return renewed or self.attempt_to_acquire_leader()

    def take_leader(self) -> bool:
        return self._put(self.leader_path, self._name, ttl=self.ttl)

    def _delete_leader(self, leader: dcs.Leader) -> bool:
        is_own = leader.name == self._name
        return is_own and call(self._keys.remove, self.leader_path, if_version=leader.version)

    def touch_member(self, data: dict) -> bool:
        return self._put(self.member_path, json.dumps(data), ttl=self.ttl)

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        return (self._create if create_new else self._put)(self.initialize_path, sysid)

    def cancel_initialization(self) -> bool:
        return call(self._keys.remove, self.initialize_path)

    def delete_cluster(self) -> bool:
        keys = call(self._keys.list, prefix=self.client_path(""), raises=True)
        return all(call(key.remove) for key in keys)

    def _write_leader_optime(self, last_lsn: str) -> bool:
        return self._put(self.leader_optime_path, last_lsn)

    def _write_status(self, value: str) -> bool:
        return self._put(self.status_path, value)

    def _write_failsafe(self, value: str) -> bool:
        return self._put(self.failsafe_path, value)

    def set_history_value(self, value: str) -> bool:
        return self._put(self.history_path, value)

    def set_failover_value(self, value: str, version: int | None = None) -> bool:
        return self._put(self.failover_path, value, version)

    def set_config_value(self, value: str, version: int | None = None) -> bool:
        return self._put(self.config_path, value, version)

    def set_sync_state_value(self, value: str, version: int | None = None) -> int | bool:
        key = call(self._keys.apply, self.sync_path, PatroniKey(value), if_version=version)
        return key and key.version

    def delete_sync_state(self, version: int | None = None) -> bool:
        return call(self._keys.remove, self.sync_path, if_version=version)

    def watch(self, leader_version: int | None, timeout: float) -> bool:
        """Sleep until Patroni's next round. A standby wakes up when the leader's key is gone."""
        ends_at = time.monotonic() + timeout
        while not self.event.wait(0.1) and time.monotonic() < ends_at:
            if leader_version and self.leader_path not in self._copy:
                return True
        self.event.clear()
        return time.monotonic() < ends_at
