"""Internal: the hook that tells PyInstaller what to bundle. An entry point leads it here."""
