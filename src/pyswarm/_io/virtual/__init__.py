"""Internal: the clocks, processes and threads of an application that runs in virtual time."""
