"""Internal: which waiting tasks get a turn, and the reasons of those that keep waiting."""
