"""Internal: requests of simulated users, one module for each kind of history."""

from .production import Production as Production
from .services import Setting as Setting, Workload as Workload
