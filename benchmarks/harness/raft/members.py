"""The three members of a Raft group as processes, and summaries of their measurements.

A member answers one JSON question per line. It exits when its standard input ends, so none outlives
the benchmark.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from harness import Unavailable
from harness.processes import Child, cpu_seconds, free_ports

START_SECONDS = 30.0


class Members:
    """Three processes of ``function``, each given its id, all addresses and a directory."""

    def __init__(self, function: str, directory: Path, options: dict[str, Any]) -> None:
        make_certificate(directory)
        addresses = {str(id): f"127.0.0.1:{port}" for id, port in enumerate(free_ports(3), 1)}
        setup = {"addresses": addresses, "directory": str(directory), **options}
        self._start = lambda id: Child(function, {"id": id, **setup})
        self.processes = [self._start(id) for id in (1, 2, 3)]
        try:
            self.leader = self.find_leader()
        except BaseException:
            self.__exit__()
            raise

    def __enter__(self) -> Members:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes:
            process.kill()

    def restart(self, number: int) -> None:
        """Start a process again that was killed."""
        self.processes[number] = self._start(number + 1)

    def find_leader(self) -> int:
        """Return the index of the leader's process."""
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            for number in range(3):
                if self.ask(number, {"do": "leads"})["leads"]:
                    return number
            time.sleep(0.1)
        raise Unavailable("no leader was elected")

    def ask(self, number: int, question: dict[str, Any], timeout: float = START_SECONDS) -> Any:
        """Send a question to one member and return its answer."""
        answer = self.processes[number].ask(question, timeout)
        if "error" in answer:
            raise Unavailable(answer["error"])
        return answer

    def measure(self, inflight: int, seconds: float, requests: int, size: int) -> dict[str, Any]:
        """Propose on the leader for ``seconds``, after a short warm-up."""
        job = {"do": "load", "inflight": inflight, "requests": requests, "size": size}
        timeout = seconds + START_SECONDS
        self.ask(self.leader, {**job, "seconds": min(0.5, seconds)}, timeout)
        pids = [process.pid for process in self.processes]
        before = [cpu_seconds(pid) for pid in pids]
        answer = self.ask(self.leader, {**job, "seconds": seconds}, timeout)
        spent = [after - start for after, start in zip(map(cpu_seconds, pids), before, strict=True)]
        return report(inflight, answer, spent, self.leader)

    def rest(self, seconds: float) -> list[float]:
        """Return each member's CPU seconds while it is idle."""
        pids = [process.pid for process in self.processes]
        before = [cpu_seconds(pid) for pid in pids]
        time.sleep(seconds)
        return [cpu_seconds(pid) - start for pid, start in zip(pids, before, strict=True)]


def report(
    inflight: int, answer: dict[str, Any], spent: Sequence[float], leader: int
) -> dict[str, Any]:
    """Return the measurements as fields of a row."""
    commits = answer["commits"]
    return {
        "inflight": inflight,
        "value": round(commits / answer["seconds"], 1),
        "p50_ms": round(answer["p50"] * 1e3, 3),
        "p99_ms": round(answer["p99"] * 1e3, 3),
        "cpu_leader_us": round(spent[leader] / commits * 1e6, 1),
        "cpu_all_us": round(sum(spent) / commits * 1e6, 1),
        **{key: answer[key] for key in ("gc_ms", "early_p99_ms", "late_p99_ms") if key in answer},
    }


def summary(latencies: list[float], seconds: float) -> dict[str, Any]:
    """Return the answer to ``load``. ``early`` and ``late`` describe the first and the last third
    of the run."""
    third = len(latencies) // 3
    return {
        "commits": len(latencies),
        "seconds": seconds,
        "p50": statistics.median(latencies),
        "p99": percentile(latencies),
        "early_p99_ms": round(percentile(latencies[:third]) * 1e3, 3) if third else 0.0,
        "late_p99_ms": round(percentile(latencies[-third:]) * 1e3, 3) if third else 0.0,
    }


def percentile(latencies: list[float]) -> float:
    ordered = sorted(latencies)
    return ordered[len(ordered) * 99 // 100]


def make_certificate(directory: Path) -> None:
    """Write ``cert.pem`` and ``key.pem``, a self-signed certificate that all members use and
    trust."""
    from ipaddress import ip_address

    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "benchmark")])
    now = datetime.now(UTC)
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    cert = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(names, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    plain = serialization.NoEncryption()
    (directory / "cert.pem").write_bytes(cert.public_bytes(pem))
    (directory / "key.pem").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain)
    )
