"""Internal: the values that all parts of a node share: its inputs, effects, messages, configuration
and records."""
