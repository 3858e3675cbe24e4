"""Internal: what a replica of ``Cluster.form`` does around its node, as pure procedures.

``startup`` decides which node a replica starts, and ``supervisor`` watches the peers while that
node runs. Their procedures are generators that yield the values of ``requests``. Both
:mod:`pyswarm._api.sdk.backends.local.forming` and :mod:`pyswarm._core.sim.replica_set` drive them.
"""
