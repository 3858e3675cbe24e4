"""Volumes and state directories on a real NFS server.

This test changes its host, so it runs only in the guest of ``.ci/guest``.
"""

import os
import tempfile
from pathlib import Path

import pytest

from pyswarm import Converged
from pyswarm.blocking import Cluster
from pyswarm.executors import ProcessExecutor
from support.server import sh, soon

pytestmark = [
    pytest.mark.long,
    pytest.mark.release,
    pytest.mark.skipif(not os.path.exists("/etc/pyswarm-guest"), reason="needs .ci/guest"),
]

EXPORT = Path("/srv/nfs")
VOLUME = "type=volume,dst=/rows,volume-opt=type=nfs4,volume-opt=o=addr=localhost"
WAIT_S = 300


@pytest.fixture
def share(tmp_path):
    """Serve ``EXPORT`` in the test's own network, and return a place where it is mounted."""
    sh(f"mkdir -p {EXPORT}/rows {EXPORT}/tmp {tmp_path}/share; mount -t nfsd nfsd /proc/fs/nfsd")
    sh(f"exportfs -o rw,fsid=0,no_root_squash,no_subtree_check 127.0.0.1:{EXPORT}")
    helper = sh("rpc.mountd --foreground -N 2 -N 3 &> /dev/null & echo $!")
    sh("rpc.nfsd -N 3 --grace-time 10 --lease-time 10")
    try:
        sh(f"mount -t nfs4 127.0.0.1:/ {tmp_path}/share")
        yield tmp_path / "share"
    finally:
        sh(f"umount -R {tmp_path}/share; rpc.nfsd 0; exportfs -ua; kill {helper}", check=False)


def test_a_task_moves_with_its_data_and_no_removal_touches_the_export(share, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(share / "tmp"))
    visits = EXPORT / "rows/visits"
    script = ["sh", "-c", "echo $NODE >> /rows/visits; exec sleep 600"]
    with Cluster.init(
        state_dir=share / "first",  # its locks are on NFS too
        executor=ProcessExecutor(live_restore=True, hostname="first"),
        listen_addr="127.0.0.1:2377",
    ) as first:
        db = first.services.create(
            "db",
            command=script,
            env={"NODE": "{{.Node.Hostname}}"},
            mounts=[f"{VOLUME},src=rows,volume-opt=device=:/rows"],
            stop_grace_period=0,
        )
        soon(lambda: visits.exists() and visits.read_text(), WAIT_S)
        with Cluster.join(
            "127.0.0.1:2377",
            token=first.join_token(),
            listen_addr="127.0.0.2:2377",
            executor=ProcessExecutor(hostname="second"),
        ) as second:
            db.update(constraints=["node.hostname==second"])
            soon(lambda: visits.read_text() == "first\nsecond\n", WAIT_S)
            db.remove()
            job = first.services.create(
                "unnamed",
                command=["test", "-s", "/rows/visits"],
                mounts=[f"{VOLUME},volume-opt=device=:/rows"],
                mode="replicated-job",
            )
            assert isinstance(job.wait_converged(timeout=WAIT_S), Converged)
            job.remove()
            soon(lambda: not any(volume.in_use for volume in second.volumes.list()), WAIT_S)
            for node in (first, second):
                node.volumes.remove("rows")
            second.leave()
        first.leave(force=True)
    assert visits.read_text() == "first\nsecond\n"
    assert os.listdir(EXPORT / "tmp") == []
