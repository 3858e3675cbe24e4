"""Internal: the host's processes, files, signals and kernel interfaces."""
