"""Internal: small utilities that every package may use."""
