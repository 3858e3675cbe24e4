"""Internal: turns the keywords and strings that users write into specs."""
