"""Internal: the continuous backup of ``backup=``, without I/O.

:mod:`.layout` defines what is stored, :mod:`.writer` copies a leader's state there with the help of
:mod:`.uploads`, :mod:`.expiry` and :mod:`.duties`, :mod:`.reader` reads it back, and
:mod:`.founding` decides who may start a swarm from it. They are written as sans-I/O coroutines:
generators that yield the requests of :mod:`.requests`, so the runtime and the simulator run the
same code.
"""
