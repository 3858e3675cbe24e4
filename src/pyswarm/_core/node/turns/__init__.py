"""Internal: how the leader decides requests and runs the reconcilers, one turn at a time. Read
``turn`` first."""
