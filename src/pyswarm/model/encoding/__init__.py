"""Internal: how values are stored, sent and shown, in each storage format."""
