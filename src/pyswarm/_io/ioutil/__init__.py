"""Internal: helpers for all I/O code: clocks, calls between event loops, exception groups, sockets,
HTTP and TLS.

The folders are ``host`` (processes and files), ``net`` (sockets, TLS and HTTP), ``loops`` (calls
between event loops) and ``virtual`` (virtual time). The modules beside them fit pyswarm into the
application's process: its threads, forks, clocks, exceptions and logs.
"""
