"""Internal: requests of simulated users, one module for each kind of history."""

from .production import Production as Production
