"""Internal: the web dashboard and the metrics endpoint (extras ``web`` and ``metrics``).

``overview`` turns objects into rows, ``feed`` sends their changes to the browsers, ``details``
answers queries, ``server`` serves these with the files of ``page/``, and ``metrics`` is for
Prometheus.
"""

from pyswarm.web.server import Dashboard as Dashboard, options as options, served as served
