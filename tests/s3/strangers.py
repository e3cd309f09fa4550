"""Measures a node's memory while clients without a key stall in every way at once, and another client is served.

Run `tests/s3/run strangers.py --binary BINARY`. It needs Linux, and a limit of 16,000 open files. The node has its default
settings. The command fails if a goal is missed.
"""

import argparse
import base64
import contextlib
import http.client
import http.server
import random
import resource
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from harness import expect, peak_mib, wait_until
from nodes import FOLDER, MIB, Node, send
from pools import bearer, begin

GOAL_MIB = 300
FORMS, REFUSED_FORMS, DOWNLOADS, POSTS, GUESSERS = 3000, 200, 500, 1500, 30
MAX_AT_ORIGIN = 200


class Origin(http.server.BaseHTTPRequestHandler):
    """Answers a request when its whole body has arrived, and counts those that it waits for."""

    waiting = []

    def do_POST(self):
        self.waiting.append(self)
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.waiting.remove(self)
        with contextlib.suppress(OSError):
            self.send_response(204)
            self.end_headers()

    do_GET = do_HEAD = do_POST

    def log_message(self, *_):
        pass


def set_up(node):
    """Creates a site in front of an origin, a public text that is stored compressed, and a link for uploads."""
    http.server.ThreadingHTTPServer.request_queue_size = 2000
    origin = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    site = f"""
        domains = ['shop.example.org']
        origins.app.urls = ['http://127.0.0.1:{origin.server_port}']
        rules = [{{ path = '/*', origin = 'app' }}, {{ path = '/team/*', password = ['ada:right-password'] }}]"""
    expect(send("PUT", f"{node.url}/-/sites/shop", site.encode(), bearer(node.admin_key())).status == 200, "no site")

    for bucket in "public", "inbox":
        node.s3.create_bucket(Bucket=bucket)
    node.s3.put_object(Bucket="public", Key="text", Body=random.randbytes(16 * MIB).hex().encode())
    node.ask("PATCH", "/-/buckets/public?public=true")
    link = node.ask("POST", "/-/links", {"bucket": "inbox", "key": "in/", "quota": 20 * 10**9})
    return urlsplit(link["url"]).query


def visit(node, address, method, path, body=None, **headers):
    """Returns the status of a request to the site from a loopback address of its own."""
    connection = http.client.HTTPConnection(node.authority, timeout=120, source_address=(f"127.0.1.{address}", 0))
    connection.request(method, path, body, {"Host": "shop.example.org", **headers})
    with contextlib.closing(connection):
        return connection.getresponse().status


def log_in(node, address, password):
    login = base64.b64encode(f"ada:{password}".encode()).decode()
    return visit(node, address, "GET", "/team/", Authorization=f"Basic {login}")


def stall_transfers(node, link):
    """Returns the connections of uploads and downloads that stall."""
    post = {"Host": "shop.example.org", "Content-Length": MIB}
    return [
        begin("PUT", f"{node.url}/inbox/in/open?{link}", {"Transfer-Encoding": "chunked"}),
        *(begin("GET", f"{node.url}/public/text") for _ in range(DOWNLOADS)),
        *(begin("POST", f"{node.url}/", post, b"a" * 1000) for _ in range(POSTS)),
    ]


def stall_forms(node):
    """Returns the connections of forms that stall. They take all the memory for bodies that their address may have."""
    form = {"Content-Type": "multipart/form-data; boundary=b", "Content-Length": MIB}
    field = b'--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n' + b"a" * 65_000
    return [
        *(begin("POST", f"{node.url}/inbox", form, field) for _ in range(FORMS)),
        # No bucket can have this name, so the HTTP API refuses these forms, and discards their bodies.
        *(begin("POST", f"{node.url}/x", form, field) for _ in range(REFUSED_FORMS)),
    ]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", default=Node.binary, help="the node's program [default: %(default)s]")
    Node.binary = parser.parse_args().binary
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    node = Node(log=FOLDER / "node.log")
    link = set_up(node)
    quiet_mib = peak_mib(node.process)

    with ThreadPoolExecutor(10 * GUESSERS) as threads, contextlib.ExitStack() as connections:
        for number in range(10 * GUESSERS):
            threads.submit(log_in, node, 1 + number % GUESSERS, f"wrong-{number}")
        for connection in stall_transfers(node, link):
            connections.enter_context(connection)
        wait_until("the origin gets uploads", lambda: Origin.waiting)
        expect(send("POST", f"{node.url}/", b"a=1", {"Host": "shop.example.org"}).status == 204, "a small form fails")
        for connection in stall_forms(node):
            connections.enter_context(connection)
        time.sleep(1)

        expect(log_in(node, 200, "right-password") == 204, "the right password is refused")
        expect(send("PUT", f"{node.url}/inbox/in/other?{link}", b"bytes").status == 201, "the link takes no other upload")
        expect(visit(node, 200, "POST", "/", b"a=1") == 204, "the small form of another visitor fails")
        node.s3.put_object(Bucket="inbox", Key="key", Body=b"bytes")
        expect(len(node.s3.get_object(Bucket="public", Key="text")["Body"].read()) == 32 * MIB, "a download fails")
        at_origin, mib = len(Origin.waiting), peak_mib(node.process)

    print(f"Peak memory: {mib:.0f} MiB ({quiet_mib:.0f} MiB before). Connections at the origin: {at_origin}.")
    expect(mib < GOAL_MIB and at_origin <= MAX_AT_ORIGIN, f"the goals are {GOAL_MIB} MiB and {MAX_AT_ORIGIN} connections")


if __name__ == "__main__":
    main()
