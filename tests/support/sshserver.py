"""A real OpenSSH server on loopback with keys of its own, and a client that knows it."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from getpass import getuser
from pathlib import Path
from time import sleep

import attrs

from support.swarms import free_ports

SSHD = shutil.which("sshd", path=f"{os.environ.get('PATH', '')}:/usr/sbin") or ""
SSH = shutil.which("ssh") or ""
NEEDS_SSHD = "OpenSSH's server is not installed, or not started by root"
HAS_SSHD = bool(SSHD and SSH) and os.geteuid() == 0

PRIVILEGE_SEPARATION = Path("/run/sshd")
"""sshd insists on it; Debian's service makes it at its start."""

SERVER = """
Port {port}
ListenAddress 127.0.0.1
HostKey {folder}/host
AuthorizedKeysFile {folder}/user.pub
PidFile none
PasswordAuthentication no
KbdInteractiveAuthentication no
UsePAM no
StrictModes no
"""
CLIENT = """
Host farm
  HostName 127.0.0.1
  Port {port}
  User {user}
  IdentityFile {folder}/user
  UserKnownHostsFile {folder}/known_hosts
  IdentitiesOnly yes
"""


@attrs.frozen
class SshServer:
    """The paths that a test needs to connect to the server."""

    programs: Path
    """A folder with an ``ssh`` that has the settings for the host ``farm``."""
    known_hosts: Path


@contextmanager
def ssh_server(folder: Path) -> Iterator[SshServer]:
    """Yield a running server that accepts the current user."""
    (port,) = free_ports(1)
    for name in ("host", "user"):
        make = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(folder / name)]
        subprocess.run(make, check=True)
    key = " ".join((folder / "host.pub").read_text().split()[:2])
    known = folder / "known_hosts"
    known.write_text(f"[127.0.0.1]:{port} {key}\n")
    settings = {"port": port, "folder": folder, "user": getuser()}
    (folder / "sshd_config").write_text(SERVER.format(**settings))
    (folder / "ssh_config").write_text(CLIENT.format(**settings))
    programs = folder / "programs"
    programs.mkdir()
    program = programs / "ssh"
    program.write_text(f'#!/bin/sh\nexec {SSH} -F {folder}/ssh_config "$@"\n')
    program.chmod(0o755)
    is_new = not PRIVILEGE_SEPARATION.exists()
    PRIVILEGE_SEPARATION.mkdir(mode=0o755, exist_ok=True)
    with (folder / "log").open("wb") as log:
        command = [SSHD, "-D", "-e", "-f", str(folder / "sshd_config")]
        process = subprocess.Popen(command, stderr=log)
    try:
        while process.poll() is None and b"listening" not in (folder / "log").read_bytes():
            sleep(0.01)
        yield SshServer(programs, known)
    finally:
        process.terminate()
        process.wait()
        if is_new:
            with suppress(OSError):
                PRIVILEGE_SEPARATION.rmdir()
