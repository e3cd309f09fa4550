"""Measures what other visitors notice of a greedy one, of an origin that hangs or moves, and of a
paused node.
"""

import contextlib
import itertools
import os
import resource
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import quantiles

from harness import peak_mib, wait_until
from servers import NAME, Application, Connection, Files, Nodes, OneNode, get

MIB = 1 << 20
GREEDY = "127.0.0.2"


class Busy(Files):
    """An origin that also has slow pages, long polls and endless streams. Some server behind it has
    to keep them waiting.
    """

    def start(self):
        self.root, self.waiting = (
            self.folder / "root",
            socket.create_server(("127.0.0.1", 0), backlog=4096),
        )
        self.root.mkdir()
        silent = (
            f"proxy_pass http://127.0.0.1:{self.waiting.getsockname()[1]}; "
            "error_page 504 = /any/; proxy_connect_timeout 3s;"
        )
        self.nginx(
            "",
            f"root {self.root}; expires 1h; location /any/ {{ return 200 {'x' * 1024}; }}"
            f"location /page {{ {silent} proxy_read_timeout 3s; }} location /poll {{ {silent} "
            f"proxy_read_timeout 50s; }}"
            "location /events { expires off; etag off; default_type text/event-stream; "
            "limit_rate 200; }",
            workers=1,
        )


def send(port, request):
    connection = socket.create_connection(("127.0.0.1", port), source_address=(GREEDY, 0))
    connection.sendall(
        f"{request} HTTP/1.1\r\nHost: {NAME}\r\nAccept-Encoding: br\r\n\r\n".encode()
    )
    return connection


def be_greedy(port):
    """Returns the connections that stay open."""
    kept = []
    for target, count, stays in [
        ("GET /video", 260, True),
        ("GET /poll", 300, True),
        ("GET /events", 300, False),
        ("GET /page", 2000, True),
        ("HEAD /photo", 50, True),
        ("GET /script.js", 30, True),
    ]:
        connections = []
        for number in range(count):
            with contextlib.suppress(OSError):
                connections.append(send(port, f"{target}?{number}"))
        kept += connections if stays else []
        time.sleep(0 if stays else 1)
    return kept


def percentiles(port, names):
    """The 99th percentiles of misses and of hits in milliseconds, and the share of new URLs that
    were stored.
    """
    connection = Connection(port)
    pairs = [
        time.sleep(0.02) or (connection.get(f"/any/{name}"), connection.get(f"/any/{name}"))
        for name in names
    ]
    assert all(response.status == 200 for pair in pairs for response in pair)
    miss, hit = (1000 * quantiles((pair[at].wait for pair in pairs), n=100)[98] for at in (0, 1))
    return (
        f"misses {miss:.0f} ms, hits {hit:.0f} ms, "
        f"{sum('hit' in pair[1].headers['Cache-Status'] for pair in pairs)} of {len(pairs)} stored"
    )


def greedy():
    """One address stalls downloads, abandons streams, and asks for slow pages
    (goals: +100 ms for others, 256 MiB)
    """
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with Busy() as origin, OneNode(origin) as cache, ThreadPoolExecutor() as pool:
        for name, size in {"video": 64 * MIB, "photo": 4 * MIB, "events": MIB}.items():
            (origin.root / name).write_bytes(os.urandom(size))
        (origin.root / "script.js").write_text(os.urandom(150_000).hex())
        print(f"  alone: {percentiles(cache.ports[0], range(500))}")
        connections = pool.submit(be_greedy, cache.ports[0])
        print(f"  beside it: {percentiles(cache.ports[0], range(500, 1500))}")
        print(
            f"  at most {peak_mib(cache.members[0].process):.0f} MiB, "
            f"with {len(connections.result())} of its connections"
        )


class WithBackup(Nodes):
    def __init__(self, origin, backup):
        super().__init__(origin)
        self.backup = f"http://127.0.0.1:{backup.ports[0]}"

    def site(self):
        return super().site().replace(f"{self.origin}'", f"{self.origin}', '{self.backup}'")


def hanging():
    """An origin stops answering
    (goals: after 10 s, stale pages within 100 ms, and the others from the backup)
    """
    answers = threading.Event()
    answers.set()
    origin = Application(lambda _: answers.wait() and ({"Cache-Control": "max-age=1"}, b"first"))
    for backup in None, Application(lambda _: ({}, b"backup")):
        with (
            origin,
            backup or contextlib.nullcontext(),
            WithBackup(origin, backup) if backup else Nodes(origin) as cache,
        ):
            visit = lambda path: [
                get(port, f"{path}{number}") for number in range(10) for port in cache.ports
            ]
            visit("/old")
            time.sleep(2)
            answers.clear()
            with ThreadPoolExecutor() as pool:
                first = max(pool.map(lambda port: get(port, "/old0").wait, cache.ports))
            time.sleep(max(0, 10 - first))
            later = visit("/old") + (visit("/new") if backup else [])
            answers.set()
            bodies = sorted({response.data.decode() for response in later})
            print(
                f"  {'with' if backup else 'no'} backup: {first:.1f} s, "
                f"later at most {1000 * max(r.wait for r in later):.0f} ms, from {bodies}"
            )


def paused():
    """Two of three nodes are asked for 12 slow files, and the third is paused
    (goal: no download stalls for 10 s)
    """
    content = os.urandom(12 * MIB)

    def longest_stall(number):
        connection = Connection(cache.ports[number % 2])
        connection.request("GET", f"/slow/file?{number}", headers={"Host": NAME})
        response = connection.getresponse()
        pieces = [(piece, time.monotonic()) for piece in iter(response.read1, b"")]
        assert b"".join(piece for piece, _ in pieces) == content
        return max(later - earlier for (_, earlier), (_, later) in itertools.pairwise(pieces))

    with Files() as origin, Nodes(origin) as cache, ThreadPoolExecutor(12) as pool:
        (origin.root / "slow/file").write_bytes(content)
        stalls = pool.map(longest_stall, range(12))
        time.sleep(1.5)
        cache.members[2].process.send_signal(signal.SIGSTOP)
        print(f"  the longest stalls: {', '.join(f'{stall:.1f}' for stall in sorted(stalls))} s")


class Named(OneNode):
    """A node that knows its origin by a name in a hosts file of its own."""

    def member(self, number):
        node = super().member(number)
        node.host, self.origin = self, self.origin.replace("127.0.0.1", "origin.test")
        self.point_at("127.0.0.1")
        return node

    def point_at(self, address):
        (self.folder / "hosts").write_text(f"{address} origin.test\n")

    def command(self, *words):
        return [
            "unshare",
            "--map-root-user",
            "--mount",
            "sh",
            "-ec",
            'mount --bind "$0" /etc/hosts; exec "$@"',
            self.folder / "hosts",
            *words,
        ]


class TwoAddresses(Files):
    def start(self):
        self.nginx("", f"listen 127.0.0.3:{self.ports[0]}; return 200 $server_addr;", workers=1)


def moved():
    """The origin's name gets a new address under steady requests, and the old one keeps answering
    (goal: 60 s)
    """
    with TwoAddresses() as origin, Named(origin) as cache:
        assert get(cache.ports[0], "/").data == b"127.0.0.1"
        cache.point_at("127.0.0.3")
        start = time.monotonic()
        wait_until(
            "it is used",
            lambda: {get(cache.ports[0], "/").data for _ in range(20)} == {b"127.0.0.3"},
            seconds=600,
            pause=0.1,
        )
        print(f"  {time.monotonic() - start:.0f} s")
