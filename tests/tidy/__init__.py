"""Checks of the conventions: the rules as data (`import_rules`) and a source reader (`source`)."""
