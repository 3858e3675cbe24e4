"""Internal: questions that change nothing: whether a service has converged, why a task waits, and
what a change would do."""
