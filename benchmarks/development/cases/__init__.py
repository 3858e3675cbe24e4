"""The rows of the benchmark ``features``."""
