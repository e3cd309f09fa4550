"""Three nodes behind HAProxy, and the faults that `applications.py` subjects its clients to. `rolling.py` uses them too."""

from namespaces import add_address

import atexit
import contextlib
import functools
import http.client
import itertools
import random
import re
import signal
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness import wait_until
from nodes import FOLDER, Node, send

ADDRESSES = ["10.0.0.7", "10.0.0.8", "10.0.0.9"]
PROXY, PROXY_LOG = "127.0.0.1:80", FOLDER / "haproxy.log"


def is_ready(server):
    try:
        return send("GET", f"http://{server}/readyz?strong").status == 200
    except OSError:
        return False


def start_proxy():
    """Starts HAProxy as docs/proxies.md configures it, with a third node and a log, and without TLS."""
    page = (Path(__file__).parents[2] / "docs/proxies.md").read_text()
    config = re.search(r"^## HAProxy.*?^```\n(.*?)^```", page, re.M | re.S)[1]
    config = re.sub(r".* ssl crt .*\n", "", config)
    config = re.sub(r"(.*server) two 10\.0\.0\.8(.*\n)", r"\g<0>\1 three 10.0.0.9\2", config)
    config = config.replace("defaults\n", 'defaults\n    log stdout format raw local0\n    log-format "%ST %s %ts %Ta %HM %HP"\n')
    (FOLDER / "haproxy.cfg").write_text("global\n    maxconn 1000\n" + config)
    with open(PROXY_LOG, "w") as log:
        atexit.register(subprocess.Popen(["haproxy", "-f", FOLDER / "haproxy.cfg"], stdout=log, stderr=subprocess.STDOUT).kill)


@functools.cache
def cluster():
    nodes = []
    for address in ADDRESSES:
        add_address(address)
        invitation = ["--join", nodes[0].ask("POST", "/-/invitations")["invitation"]] if nodes else []
        nodes.append(Node(*invitation, listen=f"{address}:7701"))
    wait_until("all nodes vote", lambda: all(len(node.status()["epoch"]["voters"]) == 3 for node in nodes))
    start_proxy()
    wait_until("the proxy is ready", lambda: is_ready(PROXY))
    return nodes


def while_nodes_are_killed(kills, *clients):
    """Runs each client, a function of an iterator of turns, while the nodes are killed and restarted one after another.

    The pauses vary, so that HAProxy notices some deaths before the node is back, and others not.
    """
    is_over, logged = threading.Event(), PROXY_LOG.stat().st_size
    with ThreadPoolExecutor(len(clients)) as pool:
        running = [pool.submit(client, itertools.takewhile(lambda _: not is_over.is_set(), itertools.count())) for client in clients]
        try:
            for node in itertools.islice(itertools.cycle(cluster()), kills):
                time.sleep(random.uniform(3, 6))
                node.kill()
                time.sleep(random.uniform(0, 8))
                node.start()
                wait_until("the node is ready", lambda: is_ready(node.authority))
        finally:
            is_over.set()
    answers = Counter(re.findall(r"^(-?\d+) ", PROXY_LOG.read_text()[logged:], re.M))
    print(f"\n  {kills} kills; the proxy's answers: {dict(sorted(answers.items()))}")
    return [client.result() for client in running]


def pause(nodes, seconds):
    """Stops these nodes now, and lets them continue later."""
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
        threading.Timer(seconds, node.process.send_signal, [signal.SIGCONT]).start()


class Relay(ThreadingHTTPServer):
    """Passes requests on to a server, and meddles with the first one that matches a pattern such as `PUT .*/key`.

    It calls `before` ahead of that request. If there is an `instead`, it calls that in place of passing the answer back,
    and closes the connection. `statuses` has the server's answers to all requests that match.
    """

    def __init__(self, server, pattern, before=lambda: None, instead=None):
        super().__init__(("127.0.0.1", 0), Relayed)
        self.target, self.pattern, self.before, self.instead = server, pattern, before, instead
        self.authority, self.statuses = f"127.0.0.1:{self.server_port}", []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Relayed(BaseHTTPRequestHandler):
    def relay(self):
        relay, body = self.server, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        matches = re.fullmatch(relay.pattern, f"{self.command} {self.path.split('?')[0]}")
        is_first = matches and not relay.statuses
        if is_first:
            relay.before()
        connection = http.client.HTTPConnection(relay.target)
        connection.request(self.command, self.path, body, dict(self.headers))
        answer = connection.getresponse()
        content = answer.read()
        connection.close()
        if matches:
            relay.statuses.append(answer.status)
        if is_first and relay.instead:
            return relay.instead()
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in ["connection", "transfer-encoding"]:
                self.send_header(name, value)
        with contextlib.suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay
