"""Internal: helpers for all I/O code: clocks, calls between event loops, exception groups, sockets,
HTTP and TLS.

The main modules, by subject:

- Event loops and threads: ``loops``, ``calls``, ``asyncio_host``, ``startable``, ``waiter``,
  ``thread``, ``user_calls``.
- The host program: ``fork``, ``wsgi_servers``, ``collector``, ``interpreter``, ``internals``.
- Networks: ``addresses``, ``resolver``, ``channel``, ``listener``, ``tls_server``, ``httpclient``,
  ``httpserver``, ``proxies``.
- Processes and files: ``programs``, ``process_table``, ``reaper``, ``signals``, ``paths``,
  ``temporary``.
- Clocks and virtual time: ``clock``, ``trio_clock``, ``virtual_clock``, ``virtual_process``,
  ``virtual_threads``, ``determinism``.
- Errors and logs: ``errorgroups``, ``outcomes``, ``observe``.
"""
