"""Internal: the settings that are encoded in labels and references, each with its rules."""
