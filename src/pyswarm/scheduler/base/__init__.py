"""Internal: the means by which searches pause, and by which caches follow changes."""
