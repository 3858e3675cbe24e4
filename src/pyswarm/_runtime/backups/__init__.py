"""Internal: writing, copying and restoring backups. Their rules are in
:mod:`pyswarm._core.backups`."""
