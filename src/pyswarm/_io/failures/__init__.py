"""Internal: how exceptions and warnings reach the application."""
