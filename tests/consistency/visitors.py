"""The clients of the soak. Each knows which answers are right, and keeps the amount of live data constant.

A step returns whether the node has answered, and raises `Failure` if the answer is wrong.
"""

import hashlib
import http.server
import json
import random
import re
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from cluster import wait_until
from harness import Connection, Failure, expect, now
from history import CHANGED_NOTHING, UNDECIDED
from internet import addresses, dig
from rot import PAGES, SITE, Origin

REFUSALS = CHANGED_NOTHING + UNDECIDED
TIMEOUT = 15
# In the database, in whole files, and in shards without a tree and with one.
SIZES = 300, 20_000, 300_000, 1_200_000
# A write without a definite answer may take effect for so many seconds.
UNDECIDED_FOR = 300
# A run shows nothing unless this share of the steps of each client is answered.
MIN_ANSWERED = 0.5
PUBLISHED, DOMAIN = "www.example.org", "cdn.example.org"
EVENT_RULE = """<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::soak</Queue>
<Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>"""


def serve(handler):
    """Returns the URL at which the nodes reach a new server."""
    server = http.server.ThreadingHTTPServer(("", 0), handler)
    server.handle_error = lambda *_: None
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://10.0.0.1:{server.server_port}"


def visit(node, host, path):
    return Connection(node.authority, TIMEOUT).send("GET", path, headers={"host": host})


class Receiver(http.server.BaseHTTPRequestHandler):
    # The ETags in the events that have arrived.
    announced = set()

    def do_POST(self):
        [event] = json.loads(self.rfile.read(int(self.headers["content-length"])))["Records"]
        self.announced.add(event["s3"]["object"]["eTag"])
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


class Objects:
    """The only writer of some keys. A value is the MD5 of an object, or `None` for its absence."""

    def __init__(self, prefix):
        self.sizes = {f"{prefix}/{number}": size for number, size in enumerate(SIZES * 10)}
        self.current, self.undecided = dict.fromkeys(self.sizes), {key: {} for key in self.sizes}
        # The values that have certainly been stored, and those that may have been.
        self.stored, self.sent = set(), set()

    def step(self, node):
        key, dice = random.choice(list(self.sizes)), random.random()
        return self.read(node, key) if dice < 0.7 else self.write(node, key, random.randbytes(self.sizes[key]) if dice < 0.97 else None)

    def write(self, node, key, body):
        value, answer = body and hashlib.md5(body).hexdigest(), node.client(TIMEOUT).s3("PUT" if body else "DELETE", key, body)
        if answer.status in CHANGED_NOTHING:
            return False
        self.sent.add(value)
        if answer.status not in (200, 204):
            self.undecided[key][value] = now() + UNDECIDED_FOR
            expect(answer.status in UNDECIDED, f"a write of {key} got {answer.status} {answer.body}")
            return False
        self.undecided[key] = {late: end for late, end in self.undecided[key].items() if end > now()}
        self.current[key] = value
        self.stored.add(value)
        return True

    def read(self, node, key):
        answer = node.client(TIMEOUT).s3("GET", key)
        if answer.status in REFUSALS:
            return False
        expect(answer.status == 200 or answer.elements("Code") == ["NoSuchKey"], f"{key} got {answer.status} {answer.body[:500]}")
        value = hashlib.md5(answer.body).hexdigest() if answer.status == 200 else None
        expect(value == self.current[key] or self.undecided[key].pop(value, False), f"{key} is {value}, and not {self.current[key]}")
        self.current[key] = value
        self.stored.add(value)
        return True


class Site:
    """Each release has a page that names a script of its own."""

    def __init__(self, folder):
        self.folder, self.release, self.shown = folder, 0, {}
        folder.mkdir()

    def publish(self, node):
        self.release += 1
        for file in self.folder.iterdir():
            file.unlink()
        (self.folder / "index.html").write_text(f'<script src="/{self.release}.js"></script>')
        (self.folder / f"{self.release}.js").write_text(f"show({self.release})")
        return node.command("publish", self.folder, "www", "--domain", PUBLISHED).returncode == 0

    def read(self, node):
        if (page := visit(node, PUBLISHED, "/")).status in REFUSALS:
            return False
        found = re.fullmatch(rb'<script src="/(\d+).js"></script>', page.body)
        expect(page.status == 200 and found, f"the page is {page.status} {page.body[:500]}")
        release, before = int(found[1]), self.shown.get(node, 1)
        self.shown[node] = release
        expect(before <= release <= self.release, f"release {release} follows {before}")
        if (script := visit(node, PUBLISHED, f"/{release}.js")).status in REFUSALS:
            return False
        expect(script.body == b"show(%d)" % release, f"the script of release {release} is {script.status} {script.body[:500]}")
        return True


def read_cached(node):
    path = random.choice(list(PAGES))
    answer = visit(node, SITE, path)
    expect(answer.status in REFUSALS or answer.body == PAGES[path], f"{path} is wrong, with status {answer.status}")
    return answer.status == 200


class Visitors:
    """The clients run while this context is open. They note wrong answers and go on, so that one run shows all."""

    def __init__(self, cluster):
        self.nodes, self.site = cluster.nodes, Site(cluster.folder / "site")
        self.objects = [Objects(prefix) for prefix in "abcd"]
        self.wrong, self.steps, self.answered, self._is_over = [], Counter(), Counter(), threading.Event()
        first = self.nodes[0]
        first.output("site", "create", "cached", "--domain", SITE, "--origin", serve(Origin))
        first.output("dns", "set", DOMAIN, "--ns", "ns1.example.org,ns2.example.org")
        first.output("webhook", "set", "soak", serve(Receiver))
        expect(first.client().s3("PUT", body=EVENT_RULE, query={"notification": ""}).status == 200, "the rule for events is refused")
        expect(self.site.publish(first), "the first release has failed")
        wait_until("all name servers answer", lambda: all(dig(node.host.address, DOMAIN) for node in self.nodes))

    def __enter__(self):
        # Each has a name, a step, and its mean pause in seconds.
        clients = [("objects", objects.step, 0.4) for objects in self.objects]
        clients += [("releases", self.site.publish, 60), ("pages", self.site.read, 0.3), ("cache", read_cached, 0.3), ("DNS", self.resolve, 2)]
        pool = ThreadPoolExecutor(len(clients))
        self._clients = [pool.submit(self._run, *client) for client in clients]
        return self

    def __exit__(self, *_):
        self._is_over.set()
        for client in self._clients:
            client.result()
        print({name: f"{self.answered[name]} of {steps} answered" for name, steps in self.steps.items()})

    def _run(self, name, step, pause):
        while not self._is_over.wait(random.uniform(0, 2 * pause)):
            node = random.choice(self.nodes)
            self.steps[name] += 1
            try:
                is_answered = step(node)
                self.answered[name] += is_answered
            except Failure as failure:
                self.wrong.append(f"{now():.0f} s: wrong at {node}: {failure}")
                print(self.wrong[-1])

    def resolve(self, node):
        code, found = addresses(node.host.address, DOMAIN)
        # In both cases a resolver asks another server. It would believe an empty answer.
        if code in (None, "SERVFAIL"):
            return False
        expect(found and set(found) <= {node.host.address for node in self.nodes}, f"the name server answers {code} {found}")
        return True

    def final_check(self):
        """Reads everything at every node, and waits for the events. Returns all problems of the run."""
        expect(self.site.publish(self.nodes[0]), "the last release has failed")
        for node in self.nodes:
            expect(self.site.read(node) and self.site.shown[node] == self.site.release, f"{node} lacks the last release")
            for objects in self.objects:
                for key in objects.sizes:
                    wait_until(f"{node} serves {key}", lambda: objects.read(node, key))
        wait_until("all events have arrived", lambda: all(objects.stored - {None} <= Receiver.announced for objects in self.objects))
        expect(not Receiver.announced.difference(*(objects.sent for objects in self.objects)), "a refused write has an event")
        print(f"{len(Receiver.announced)} events, {len(self.wrong)} wrong answers")
        return self.wrong + [f"too few answers: {name}" for name, steps in self.steps.items() if self.answered[name] < MIN_ANSWERED * steps]
