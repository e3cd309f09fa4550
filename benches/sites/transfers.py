"""The rows about compression and HTTP/2."""

import asyncio
import os
import re
import socket
import ssl
import struct
import subprocess
import threading
import time
from pathlib import Path
from statistics import median

from harness import free_port, peak_mib, wait_until
from hosts import Peer, Site
from servers import NAME, get


def compressed():
    """A script of 130 KB
    (goals: 1.02 of the size of `brotli -q 11`; 10 times the rate of nginx with `gzip on`)
    """

    def rate(port):
        headers = "-H", f"Host: {NAME}", "-H", "Accept-Encoding: gzip, br"
        said = subprocess.check_output(
            ["wrk", "-t1", "-c64", "-d3s", *headers, f"http://127.0.0.1:{port}/a.js"], text=True
        )
        assert "Non-2xx" not in said and "errors" not in said, said
        return float(re.search(r"Requests/sec:\s*(\S+)", said)[1])

    script = Path("/usr/share/javascript/jquery/jquery.js").read_bytes()[:130_000]
    assert len(script) == 130_000
    with Site(3) as site, Peer(site, "gzip on; gzip_types *;") as nginx:
        (site.root / "a.js").write_bytes(script)
        site.publish("")
        ask = lambda server: get(server.ports[0], "/a.js", **{"Accept-Encoding": "gzip, br"})
        wait_until("the file is compressed", lambda: ask(site).headers["Content-Encoding"] == "br")
        assert subprocess.check_output(["brotli", "-d"], input=ask(site).data) == script
        best = len(subprocess.check_output(["brotli", "-q", "11"], input=script))
        print(
            f"  {len(ask(site).data)} bytes, {len(ask(site).data) / best:.3f} of brotli's; "
            f"nginx sends {len(ask(nginx).data)}"
        )
        rounds = [(rate(site.ports[0]), rate(nginx.ports[0])) for _ in range(5)]
        ours, theirs = map(median, zip(*rounds))
        print(
            f"  {ours:.0f} a second, nginx {theirs:.0f}; "
            f"median ratio {median(a / b for a, b in rounds):.1f}"
        )


def distant(port):
    """A port that leads to that one, and delays the bytes in each direction by 25 ms. Its bandwidth
    has no limit.
    """

    async def carry(reader, writer):
        while chunk := await reader.read(1 << 20):
            loop.call_later(0.025, lambda chunk=chunk: writer.is_closing() or writer.write(chunk))
        loop.call_later(0.025, writer.close)

    async def connect(reader, writer):
        other_reader, other_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(
            carry(reader, other_writer), carry(other_reader, writer), return_exceptions=True
        )

    loop, own = asyncio.new_event_loop(), free_port()
    loop.run_until_complete(asyncio.start_server(connect, "127.0.0.1", own))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return own


def multiplexed():
    """100 files of 10 KiB over one new HTTP/2 connection with a round trip of 50 ms
    (goal: 1.25 of nginx's time)
    """

    def milliseconds(port):
        urls = [f"https://{NAME}/{number}.bin" for number in range(100)]
        said = subprocess.check_output(
            ["h2load", "-n100", "-m100", f"--connect-to=127.0.0.1:{port}", *urls], text=True
        )
        assert "protocol: h2" in said and "100 2xx" in said, said
        return float(re.search(r"finished in (\S+)ms", said)[1])

    with Site(3) as site, Peer(site, listen="ssl http2") as nginx:
        for number in range(100):
            (site.root / f"{number}.bin").write_bytes(os.urandom(10 << 10))
        site.publish("")
        ports = distant(site.ports[0]), distant(nginx.ports[0])
        rounds = [tuple(map(milliseconds, ports)) for _ in range(9)]
        ours, theirs = map(median, zip(*rounds))
        print(
            f"  {ours:.0f} ms, nginx {theirs:.0f} ms; "
            f"median ratio {median(a / b for a, b in rounds):.2f}"
        )


class Streams:
    """An HTTP/2 connection whose client takes no bodies."""

    def __init__(self, port):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        self.socket, self.next = (
            context.wrap_socket(
                socket.create_connection(("127.0.0.1", port), 120), server_hostname=NAME
            ),
            1,
        )
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(4, 0, 0, b"")
        self.frames = self.socket.makefile("rb")

    def send(self, kind, flags, stream, payload):
        self.socket.sendall(
            len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload
        )

    def open(self, path):
        """Starts 100 downloads, and waits for their headers."""
        streams, self.next, answered = range(self.next, self.next + 200, 2), self.next + 200, 0
        for stream in streams:
            self.send(
                1,
                5,
                stream,
                b"\x82\x87\x04%c%s\x01%c%s" % (len(path), path.encode(), len(NAME), NAME.encode()),
            )
        while answered < 100:
            header = self.frames.read(9)
            payload = self.frames.read(int.from_bytes(header[:3]))
            assert header[3] != 1 or payload[0] == 0x88, "the status is 200"
            answered += header[3] == 1
        return streams


def stalled():
    """Downloads of 32 MiB over HTTP/2 that stall or are cancelled (goal: bounded memory)"""
    with Site(1) as site:
        (site.root / "large").write_bytes(os.urandom(32 << 20))
        site.publish("")
        print(f"  at first {peak_mib(site.members[0].process):.0f} MiB")
        connection = Streams(site.ports[0])
        for turn in range(1, 51):
            for stream in connection.open("/large"):
                connection.send(3, 0, stream, (8).to_bytes(4))
            if turn in (5, 50):
                print(
                    f"  {turn * 100} cancelled: at most {peak_mib(site.members[0].process):.0f} MiB"
                )
        connections, start = [Streams(site.ports[0]) for _ in range(10)], time.monotonic()
        [connection.open("/large") for connection in connections]
        assert get(site.ports[0], "/").status == 200
        [connection.frames.read() for connection in connections]
        print(
            f"  1,000 stalled on 10 connections: at most {peak_mib(site.members[0].process):.0f} "
            f"MiB, closed after {time.monotonic() - start:.0f} s"
        )
