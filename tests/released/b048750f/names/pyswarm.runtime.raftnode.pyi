DISK_RETRY_SECONDS = 1.0
from pyswarm.raft import DiskLost as DiskLost
PROPOSE_SECONDS = 10.0
RETRY_SECONDS = 0.05
from pyswarm.runtime import RaftNode as RaftNode
SNAPSHOT_ENTRIES = 10000
from pyswarm.runtime import run_raft as run_raft
