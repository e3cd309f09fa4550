"""Measures nodes as a cache, beside nginx and Varnish. A missed goal is only a figure; a wrong
response is an error.
"""

import http.client
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from harness import peak_mib
from hits import hits, loose, many, many_by_http2
from mirrors import mirrors
from purges import purges
from rows import run
from servers import ADMIN, NAME, Application, Connection, Files, Nginx, Nodes, OneNode, Varnish, get
from troubles import greedy, hanging, moved, paused

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
CACHES = Nodes, Nginx, Varnish
# Asks for the paths from /any/FIRST on, so many of them, and ends wrk when all are answered.
CRAWL = """
local sent, answered, first, count = -1, 0, 0, 0
function init(arguments) first, count = tonumber(arguments[1]), tonumber(arguments[2]) end
function request() sent = sent + 1; return wrk.format("GET", "/any/" .. (first + sent % count)) end
function response(status)
    answered = answered + 1
    if status ~= 200 then os.exit(1) elseif answered > count + 64 then os.exit(0) end
end
"""


def at_once(cache, clients, work):
    """Calls `work(number, port)` for each client, at the cache's ports in turn."""
    with ThreadPoolExecutor(clients) as pool:
        return list(
            pool.map(
                lambda number: work(number, cache.ports[number % len(cache.ports)]), range(clients)
            )
        )


def crawl(nodes, first, count):
    script = nodes.folder / "crawl.lua"
    script.write_text(CRAWL)
    flags = "-t1", "-c32", "-d1h", "--timeout", "60s", "-H", f"Host: {NAME}", "-s", script
    subprocess.run(
        ["wrk", *flags, f"http://127.0.0.1:{nodes.ports[0]}", "--", str(first), str(count)],
        check=True,
        stdout=subprocess.DEVNULL,
    )


def hit_rate(nodes, numbers):
    connection = Connection(nodes.ports[0])
    return sum(
        connection.get(f"/any/{number}").headers["Cache-Status"].endswith("hit")
        for number in numbers
    ) / len(numbers)


def collapse():
    """150 clients ask within 6 s for a cold file that takes 8 s
    (goals: 1 fetch, first byte within 0.25 s)
    """
    content = os.urandom(8 * MIB)

    def client(number, port):
        time.sleep(number * 0.04)
        response = get(port, "/slow/file")
        assert response.data == content
        return response.wait

    for kind in CACHES:
        with Files() as origin, kind(origin) as cache:
            (origin.root / "slow/file").write_bytes(content)
            slowest = max(at_once(cache, 150, client))
            print(
                f"  {kind.name}: {len(origin.sent())} fetches, slowest first byte {slowest:.2f} s"
            )


def private():
    """20 clients ask for a private page of 0.5 s, twice (goals: 1.5 s and 0.75 s)"""
    for kind in CACHES:
        with (
            Application(
                lambda _: time.sleep(0.5) or ({"Cache-Control": "private"}, b"mine")
            ) as origin,
            kind(origin) as cache,
        ):
            first, second = (
                max(at_once(cache, 20, lambda _, port: get(port, "/me").wait)) for _ in range(2)
            )
            print(f"  {kind.name}: {first:.2f} s, then {second:.2f} s")


def write_large(origin, letter, date):
    """Replaces a file of 1 GiB that has the letter at its start and in its middle."""
    with open(origin.root / "new", "wb") as file:
        for position in 0, GIB // 2 + 5:
            file.seek(position)
            file.write(letter * KIB)
        file.truncate(GIB)
    os.utime(origin.root / "new", (date, date))
    os.rename(origin.root / "new", origin.root / "large")


def ranges():
    """1 KiB from the middle of a cold file of 1 GiB, and then at every node
    (goals: 4 MiB from the origin, then none)
    """
    for kind in CACHES:
        with Files() as origin, kind(origin) as cache:
            write_large(origin, b"a", 1e9)
            sent = []
            # nginx answers the first range at once, and may still be fetching the file during the
            # second step.
            for ports in cache.ports[:1], cache.ports:
                assert all(
                    get(port, "/large", Range=f"bytes={GIB // 2 + 5}-{GIB // 2 + 4 + KIB}").data
                    == b"a" * KIB
                    for port in ports
                )
                sent.append(sum(origin.sent()) / MIB)
            print(f"  {kind.name}: {sent[0]:.0f} MiB, then {sent[1]:.0f} MiB")


def replaced():
    """That file is replaced between two slices (goal: all later downloads are right)"""
    slices = (
        "slice 4m; proxy_cache_key $uri$slice_range; proxy_set_header Range $slice_range; "
        "proxy_cache_valid 200 206 1h;"
    )

    def is_right(port):
        try:
            return get(port, "/large", Range=f"bytes=0-{16 * MIB - 1}").data == b"b" * KIB + bytes(
                16 * MIB - KIB
            )
        except http.client.HTTPException:
            return False

    for kind, options in (Nodes, []), (Nginx, [slices]):
        with Files() as origin, kind(origin, *options) as cache:
            write_large(origin, b"a", 1e9)
            assert all(get(port, "/large", Range="bytes=0-0").data == b"a" for port in cache.ports)
            origin.sent()
            write_large(origin, b"b", 1.1e9)
            print(f"  {kind.name}: {sum(map(is_right, (cache.ports * 6)[:6]))} of 6 are right")


def crash():
    """All processes are killed 5 s after 1,000 URLs were cached, and the origin is down
    (goal: 99 % are served)
    """
    for kind in Nodes, Varnish:
        with Files() as origin, kind(origin) as cache:
            served = lambda: sum(
                get(cache.ports[number % len(cache.ports)], f"/any/{number}").status == 200
                for number in range(1000)
            )
            assert served() == 1000
            time.sleep(5)
            origin.stop()
            cache.stop()
            if kind is Nodes:
                for node in cache.members:
                    node.start()
            else:
                cache.start()
                time.sleep(3)
            print(f"  {kind.name}: {served() / 10:.1f} %")


def million():
    """One node caches 1,000,000 URLs (goals: no records, 256 MiB of memory, a start within 2 s)"""
    with Files() as origin, OneNode(origin) as cache:
        (node,) = cache.members
        records = node.status()["records"]
        crawl(cache, 0, 1_000_000)
        status, memory = node.status(), peak_mib(node.process)
        node.kill()
        start = time.monotonic()
        node.start()
        assert hit_rate(cache, [0]) == 1
        print(
            f"  {status['cache']['items']} URLs, {status['records'] - records} records, "
            f"at most {memory:.0f} MiB of memory"
        )
        print(
            f"  first hit {time.monotonic() - start:.2f} s after the start; "
            f"hit rate {hit_rate(cache, range(0, 1_000_000, 1000)):.3f}"
        )


def scan():
    """A crawl of ten times the cache's size passes a hot set of a third of it
    (goals: 0.9 of its hit rate; the blob stays)
    """
    with Files() as origin, OneNode(origin, "--space", "32MiB") as cache:
        connection, content, hot = Connection(cache.ports[0]), os.urandom(16 * MIB), range(3500)
        link = connection.ask(
            "PUT", "/kept", {"Authorization": ADMIN["Authorization"]}, content
        ).headers["Location"]
        before = [hit_rate(cache, hot) for _ in range(2)][1]
        crawl(cache, len(hot), 160 * KIB)
        print(
            f"  hit rate {before:.2f}, then {hit_rate(cache, hot):.2f}; "
            f"the cache has {cache.members[0].status()['cache']['bytes'] / MIB:.1f} of 16 MiB"
        )
        assert connection.ask("GET", link, ADMIN).data == content


run(
    __doc__,
    collapse,
    private,
    ranges,
    replaced,
    purges,
    crash,
    hits,
    loose,
    many,
    many_by_http2,
    greedy,
    hanging,
    paused,
    moved,
    mirrors,
    million,
    scan,
)
