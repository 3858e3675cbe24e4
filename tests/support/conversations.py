"""Seeded conversations over TCP and UDP, and what each side has seen of them.

    python conversations.py serve PORT
    python conversations.py play HOST PORT FIRST_SEED COUNT

Both sides derive a conversation from its seed. Each conversation has only one possible outcome on a
direct connection, so that any other path can be compared with that.
"""

import json
import os
import random
import socket
import struct
import sys
import threading
import time
import zlib
from collections import defaultdict
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from fcntl import ioctl
from termios import TIOCOUTQ

PATIENCE_S = 60
ENDINGS = ("close", "half-close", "reset", "refusal", "polite refusal", "refused flood")
SIZES = (1, 100, 4095, 4097, 16_384, 70_000, 300_000, 3_000_000)
NOISE = memoryview(random.Random(0).randbytes(max(SIZES) + 1000))
SMALL = 16_000  # any receive window takes this much, even if nobody reads
REQUEST = struct.Struct(">?QQ")  # whether it asks for a report, a conversation's id, and its seed


class Side:
    """One side of a TCP conversation."""

    def __init__(self, sock, seed, *, is_client):
        sock.settimeout(PATIENCE_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock, self.seed, self.is_client, self.seen = sock, seed, is_client, []

    def play(self):
        """Return the length and checksum of each message that has arrived, and how it ended."""
        rng = random.Random(self.seed)
        with self.sock:
            try:
                for _ in range(rng.randrange(4)):
                    self.exchange(rng)
                rounds, ending = divmod(self.seed, len(ENDINGS))
                self.end(ENDINGS[ending], rounds % 2 == self.is_client, rng)
            except OSError as error:
                self.seen.append(f"unexpected {error!r}")
        return self.seen

    def exchange(self, rng):
        """Let one side speak, or both at once."""
        bodies = [body(rng), body(rng)]
        speakers, pause = rng.choice(([False], [True], [False, True])), draw_pause(rng)
        with ThreadPoolExecutor(1) as pool:
            own = [bodies[self.is_client]] if self.is_client in speakers else []
            sending = pool.map(self.sock.sendall, own)
            if (not self.is_client) in speakers:
                time.sleep(pause)
                self.read(len(bodies[not self.is_client]))
            list(sending)

    def end(self, ending, is_first, rng):
        last, reply, pause = body(rng), body(rng), draw_pause(rng)
        if "refus" in ending:
            (self.refuse if is_first else self.upload)(ending, last[:SMALL], pause)
        elif not is_first:
            time.sleep(pause)
            self.read()
            if ending == "half-close":
                self.sock.sendall(reply)
        else:
            self.sock.sendall(last)
            if ending == "half-close":
                self.sock.shutdown(socket.SHUT_WR)
                time.sleep(pause)
                self.read()
            elif ending == "reset":
                self.wait_acknowledged()
                self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def refuse(self, ending, answer, pause):
        """Answer an upload without reading it, so that closing the socket resets the connection."""
        while 0 < len(self.sock.recv(SMALL, socket.MSG_PEEK)) < SMALL:
            time.sleep(0.001)
        time.sleep(pause)
        self.sock.sendall(answer)
        if ending == "polite refusal":
            self.sock.shutdown(socket.SHUT_WR)
        self.wait_acknowledged()

    def upload(self, ending, answer, pause):
        self.sock.sendall(bytes(SMALL))
        if ending == "refused flood":
            with suppress(ConnectionError):
                while True:
                    self.sock.sendall(bytes(100_000))
            self.read(len(answer))  # sending has already reported the end
        else:
            time.sleep(2 * pause)
            self.read()

    def read(self, size=sys.maxsize):
        count, checksum, end = 0, 0, "whole"
        try:
            while count < size:
                if not (data := self.sock.recv(min(size - count, 1 << 20))):
                    end = "end"
                    break
                count, checksum = count + len(data), zlib.crc32(data, checksum)
        except ConnectionResetError:
            end = "reset"
        self.seen.append(f"{count} bytes, {checksum:x}, {end}")

    def wait_acknowledged(self):
        deadline = time.monotonic() + PATIENCE_S
        while any(ioctl(self.sock, TIOCOUTQ, bytes(4))) and time.monotonic() < deadline:
            time.sleep(0.001)


def body(rng):
    return NOISE[rng.randrange(1000) :][: rng.choice(SIZES)]


def draw_pause(rng):
    return rng.choice((0, 0, 0.01, 0.15))


def burst(rng):
    """Return as many datagrams as fit into a socket's default buffer."""
    sizes = rng.choice(([0, 1, 50] * 30, [0, 1472, 1473, 9000] * 3, [65_507, 0]))
    return [rng.randbytes(size) for size in rng.sample(sizes, len(sizes))]


def serve(port):
    host, reports = os.environ["PYSWARM_LISTEN_ADDR"], defaultdict(Future)
    datagrams = socket.socket(type=socket.SOCK_DGRAM)
    datagrams.bind((host, port))

    def echo():
        while True:
            datagrams.sendto(*datagrams.recvfrom(65_535))

    def answer(sock):
        with sock:
            if request := sock.recv(REQUEST.size, socket.MSG_WAITALL):  # a health check sends none
                is_report, id, seed = REQUEST.unpack(request)
                if is_report:
                    sock.sendall(json.dumps(reports[id].result()).encode())
                else:
                    reports[id].set_result(Side(sock, seed, is_client=False).play())

    threading.Thread(target=echo, daemon=True).start()
    with socket.create_server((host, port)) as listener:
        while True:
            threading.Thread(target=answer, args=(listener.accept()[0],), daemon=True).start()


def talk(address, seed):
    id = random.getrandbits(64)
    sock = socket.create_connection(address, PATIENCE_S)
    sock.sendall(REQUEST.pack(False, id, seed))
    client = Side(sock, seed, is_client=True).play()
    with socket.create_connection(address, PATIENCE_S) as sock, sock.makefile("rb") as file:
        sock.sendall(REQUEST.pack(True, id, seed))
        return {"client": client, "server": json.load(file)}


def exchange_datagrams(address, seed):
    rng, seen = random.Random(seed), []
    with socket.socket(type=socket.SOCK_DGRAM) as sock, suppress(TimeoutError):
        sock.settimeout(PATIENCE_S / 4)
        sock.connect(address)
        for datagrams in (burst(rng), burst(rng)):
            for data in datagrams:
                sock.send(data)
            seen.append([sock.recv(65_535) for _ in datagrams] == datagrams)
    return seen


def play(host, port, first, count):
    """Return what both sides have seen, by seed."""
    address, seeds = (host, port), range(first, first + count)
    with ThreadPoolExecutor(6) as pool:
        talks = list(pool.map(lambda seed: talk(address, seed), seeds))
    return {
        str(seed): {**seen, "datagrams": exchange_datagrams(address, seed)}
        for seed, seen in zip(seeds, talks, strict=True)
    }


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(int(sys.argv[2]))
    print(json.dumps(play(sys.argv[2], *map(int, sys.argv[3:]))))
