"""Builds the root file system of an image from Debian's installed packages, without a registry."""

import re
import subprocess
import tarfile
from pathlib import Path

UNNEEDED = re.compile(r"/usr/share/(doc|man|locale|info)/|bitcode|llvmjit")


def write_image(archive, packages, extra=()):
    """Write a tar file with the packages (names or patterns), their libraries, and the users."""

    def output(*words):
        return subprocess.run(words, capture_output=True, text=True, check=False).stdout

    listed = output("dpkg-query", "-Wf", "${db-fsys:Files}", *packages).split()
    files = [name for name in listed if name.startswith("/") and not UNNEEDED.search(name)]
    programs = [name for name in files if "bin/" in name or ".so" in name]
    libraries = re.findall(r"(/\S+) \(0x", output("ldd", *programs))
    added = {Path("/")}

    def add(path):
        if path in added or not path.exists():
            return
        add(path.parent)
        real = path.parent.resolve() / path.name
        if real not in added:
            tar.add(real, recursive=False)
        added.update((path, real))
        if real.is_symlink():
            target = real.parent / real.readlink()
            add(target.parent.resolve() / target.name)

    with tarfile.open(archive, "w") as tar:
        for name in (*files, *libraries, "/etc/passwd", "/etc/group", "/tmp", "/srv", *extra):
            add(Path(name))
