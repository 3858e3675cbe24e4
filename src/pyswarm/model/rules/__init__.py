"""Internal: limits, checks, and the facts that follow from stored values."""
