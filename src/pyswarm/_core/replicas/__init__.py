"""Internal: what a replica of ``Cluster.form`` does around its node, as sans-I/O coroutines.

``startup`` decides which node a replica starts, and ``supervisor`` watches the peers while that
node runs. Their coroutines are generators that yield the values of ``requests``. Both
:mod:`pyswarm._api.sdk.backends.local.forming` and the simulator drive them.
"""
