"""Tools for testing Raft: scripted scenarios (``script``) and a fault simulator (``sim``)."""

__all__: list[str] = []
