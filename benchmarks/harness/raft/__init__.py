"""The systems that ``raft.py`` compares, each as three processes on loopback."""
