"""Measures how a node serves one key while another key and a stranger occupy every pool as far as they can.

Run `tests/s3/run pools.py`. It needs Linux, and a limit of 16,000 open files. The node has its default settings, and all
clients have the same address. The command fails if a request of the other key fails or a goal is missed.
"""

import argparse
import contextlib
import http.client
import io
import multiprocessing
import os
import re
import resource
import socket
import sys
import threading
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from urllib.parse import urlsplit

from harness import peak_mib
from nodes import FOLDER, MIB, Node, client, send, signed

GOAL_SECONDS, GOAL_MIB = 1, 256
UPLOADS, UPLOAD_RATE, MULTIPART_UPLOADS, ZIPS, XML_BODIES, XML_SIZE, IDLE = 256, 300, 10_000, 16, 100, 4 * MIB, 10_000
STREAMS, MESSAGES, MESSAGE_SIZE = 512, 256, 64 * 1024


def connect(url):
    parts = urlsplit(url)
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.settimeout(60)
    connection.connect((parts.hostname, parts.port))
    return connection


def begin(method, url, headers=(), body=b""):
    """Sends the start of a request, and returns its connection. The node may have closed it."""
    connection, host = connect(url), urlsplit(url).netloc
    lines = "".join(f"{name}: {value}\r\n" for name, value in {"Host": host, **dict(headers)}.items())
    with contextlib.suppress(OSError):
        connection.sendall(f"{method} {url.split(host, 1)[1]} HTTP/1.1\r\n{lines}\r\n".encode() + body)
    return connection


def bearer(key):
    return {"Authorization": "Bearer " + ":".join(key)}


def metrics(node, name):
    """The values of a metric, by pool."""
    text = send("GET", f"{node.url}/metrics", headers=bearer(node.admin_key())).data.decode()
    return {pool: int(value) for pool, value in re.findall(rf'gossip_cdn_{name}{{pool="(\w+)"}} (\d+)', text)}


def begin_multipart_uploads(url, key, count):
    url += "/greedy/k?uploads"
    connection, headers = http.client.HTTPConnection(urlsplit(url).netloc), signed("POST", url, (), *key)
    for _ in range(count):
        connection.request("POST", "/greedy/k?uploads", headers=headers)
        connection.getresponse().read()


class Attacker:
    """Holds connections, and sends or reads just enough to keep them open."""

    def __init__(self, url, key, burst):
        self.burst = b"x" * burst
        self.url, self.key, self.writers, self.readers, self.idle = url, key, [], [], []

    def run(self, is_ready):
        url, key, s3 = self.url, self.key, client(self.url, *self.key)
        at = {"Bucket": "greedy", "Key": "k"}
        at_upload = {**at, "UploadId": s3.create_multipart_upload(**at)["UploadId"]}
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda _: begin_multipart_uploads(url, key, MULTIPART_UPLOADS // 8), range(8)))
        threading.Thread(target=self.keep_open, daemon=True).start()
        # Each pool is taken without the key first, and then with it.
        put, complete = (s3.generate_presigned_url(*call) for call in [("put_object", at), ("complete_multipart_upload", at_upload)])
        for target, headers in (put, {}), (f"{url}/greedy/k", bearer(key)):
            self.writers += [begin("PUT", target, {"Content-Length": 1 << 30, **headers}, self.burst) for _ in range(UPLOADS)]
        for headers in {}, bearer(key):
            self.readers += [begin("GET", f"{url}/public/?zip", headers) for _ in range(ZIPS)]
        self.readers += [begin("GET", f"{url}/-/events", bearer(key)) for _ in range(STREAMS)]
        unsigned, body = f"{url}/greedy/k?uploadId={at_upload['UploadId']}", b" " * (XML_SIZE - 1)
        with ThreadPoolExecutor(XML_BODIES) as threads:
            for target, headers in (complete, {}), (unsigned, signed("POST", unsigned, (), *key)):
                headers = {"Content-Length": XML_SIZE, **headers}
                self.idle += threads.map(lambda _: begin("POST", target, headers, body), range(XML_BODIES))
        headers = {"Content-Length": MESSAGE_SIZE, **bearer(key)}
        self.idle += [begin("POST", f"{url}/-/messages", headers, body[: MESSAGE_SIZE - 1]) for _ in range(MESSAGES)]
        self.flood(is_ready)

    def flood(self, is_ready):
        """Opens idle connections for ever: silent ones, unfinished headers, TLS handshakes, and finished requests."""
        starts = b"", b"GET / HTTP/1.1\r\nHost: ", b"\x16\x03\x01", b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
        flood = [None] * IDLE
        while True:
            for place in range(IDLE):
                flood[place] = connect(self.url)
                flood[place].sendall(starts[place % len(starts)])
                if is_ready.is_set():
                    time.sleep(0.001)
            is_ready.set()

    def keep_open(self):
        while True:
            for writer in self.writers:
                with contextlib.suppress(OSError):
                    writer.send(b"x" * UPLOAD_RATE, socket.MSG_DONTWAIT)
            for reader in self.readers:
                reader.setblocking(False)
                with contextlib.suppress(OSError):
                    reader.recv(8192)
            time.sleep(1)


def requests_of(url, key):
    """The requests of the other key. Each one opens a new connection."""
    s3, at = client(url, *key), {"Bucket": "other", "Key": "k"}

    def upload():
        s3.close()
        s3.put_object(**at, Body=b"x" * 1024)

    def multipart_upload():
        s3.close()
        upload = {**at, "UploadId": s3.create_multipart_upload(**at)["UploadId"]}
        tag = s3.upload_part(**upload, PartNumber=1, Body=b"x" * MIB)["ETag"]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]})

    def zip_download():
        answer = send("GET", f"{url}/other/?zip", headers=bearer(key))
        assert answer.status == 200, answer.data
        assert zipfile.ZipFile(io.BytesIO(answer.data)).namelist() == ["k"]

    return upload, multipart_upload, zip_download


def measure(requests, rounds):
    seconds = {request.__name__.replace("_", " "): [] for request in requests}
    for _ in range(rounds):
        for request, samples in zip(requests, seconds.values()):
            start = time.monotonic()
            request()
            samples.append(time.monotonic() - start)
        time.sleep(0.25)
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", default=Node.binary, help="the node's program [default: %(default)s]")
    parser.add_argument("--rounds", type=int, default=20, help="how often each request is sent [default: 20]")
    parser.add_argument("--burst", type=int, default=0, help="bytes that each slow upload sends at once at its start [default: 0]")
    arguments = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    Node.binary = arguments.binary
    node = Node(log=FOLDER / "node.log")
    for bucket in "greedy", "other", "public":
        node.s3.create_bucket(Bucket=bucket)
    node.s3.put_object(Bucket="public", Key="large", Body=os.urandom(32 * MIB))
    node.ask("PATCH", "/-/buckets/public?public=true&listable=true")
    requests = requests_of(node.url, node.issue("read,write:other"))
    quiet, quiet_mib = measure(requests, arguments.rounds), int(peak_mib(node.process))

    processes = multiprocessing.get_context("fork")
    is_ready = processes.Event()
    attacker = processes.Process(target=Attacker(node.url, node.issue("read,write"), arguments.burst).run, args=[is_ready], daemon=True)
    attacker.start()
    while not is_ready.wait(0.1):
        assert attacker.is_alive(), "the attacker has failed"
    before = metrics(node, "pool_used")
    busy = measure(requests, arguments.rounds)
    after, refusals, mib = metrics(node, "pool_used"), metrics(node, "pool_refusals_total"), int(peak_mib(node.process))
    assert attacker.is_alive(), "the attacker has failed"
    files = len(os.listdir(f"/proc/{node.process.pid}/fd"))
    attacker.kill()

    print("| pool | in use at the start | in use at the end | refusals |\n|---|---|---|---|")
    for pool in sorted(before):
        print(f"| {pool} | {before[pool]:,} | {after[pool]:,} | {refusals[pool]:,} |")
    print("\n| request of the other key | quiet node, median | median | slowest |\n|---|---|---|---|")
    for name, samples in busy.items():
        print(f"| {name} |", *(f"{seconds * 1000:.0f} ms |" for seconds in (median(quiet[name]), median(samples), max(samples))))
    print(f"\nPeak memory: {mib} MiB ({quiet_mib} MiB before). Open files: {files:,}.")
    if mib >= GOAL_MIB or any(max(samples) >= GOAL_SECONDS for samples in busy.values()):
        sys.exit(f"Missed the goal of {GOAL_SECONDS} s for each request and {GOAL_MIB} MiB.")


if __name__ == "__main__":
    main()
