"""A client that keeps writing and reading at all nodes, while they are replaced or reconfigured."""

import itertools
import random
import threading
import time
from urllib.parse import urlsplit

from client import BUCKET
from cluster import wait_until
from harness import NO_ANSWER, NOT_SENT, expect


def is_ready(node):
    return node.client(5).send("GET", "/readyz?strong").status == 200


def content_of(key):
    """Every tenth object is large enough to be a file of its own."""
    return key.encode() * (20_000 if key.endswith("0") else 10)


class SteadyClient:
    """While it runs, a node may refuse a request, but never deny what was acknowledged. At the end all nodes have it all.

    It writes objects, and loose blobs. A node may hear of a loose blob late, so only the end checks those.
    `nodes` may lose members while it runs.
    """

    def __init__(self, nodes):
        self.nodes, self.acknowledged, self.blobs, self.wrong, self._has_ended = nodes, [], {}, [], False
        self._threads = [threading.Thread(target=self._run, args=[node], daemon=True) for node in nodes]

    def __enter__(self):
        wait_until("the first write", lambda: self._write(self.nodes[0].client(), "first"))
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error, *_):
        self._has_ended = True
        for thread in self._threads:
            thread.join()
        if not error:
            expect(not self.wrong, f"{len(self.wrong)} wrong answers, such as {self.wrong[:5]}")
            for node in self.nodes:
                client = node.client()
                lost = [key for key in self.acknowledged if client.s3("GET", key).body != content_of(key)]
                lost += [path for path, key in self.blobs.items() if client.native("GET", path).body != content_of(key)]
                expect(not lost, f"{node} lacks {lost}")

    def __str__(self):
        return f"{len(self.acknowledged)} objects and {len(self.blobs)} loose blobs kept"

    def await_writes(self, count=10):
        enough = len(self.acknowledged) + count
        wait_until("writes are acknowledged", lambda: len(self.acknowledged) >= enough)

    def upload_blob(self, node, key):
        client = node.client(10)
        answer = client.native("PUT", "/", content_of(key))
        client.close()
        if answer.status == 201:
            self.blobs[urlsplit(answer.headers["location"]).path] = key
        return answer.status == 201

    def _write(self, client, key):
        status = client.s3("PUT", key, content_of(key)).status
        self.acknowledged += [key] * (status == 200)
        return status == 200

    def _run(self, node):
        for number in itertools.takewhile(lambda _: not self._has_ended and node in self.nodes, itertools.count()):
            client, key = node.client(10), random.choice(self.acknowledged)
            self._write(client, f"at{node.number}-{number}")
            self.upload_blob(node, f"loose{node.number}-{number}")
            checks = {
                key: (client.s3("GET", key), content_of(key)),
                "the listing": (client.s3("GET", query={"prefix": "first"}), b"<Key>first</Key>"),
                "the buckets": (client.native("GET", "/-/buckets"), BUCKET.encode()),
            }
            for what, (answer, expected) in checks.items():
                # The answer may be from a node that has restarted with another root key.
                if client.key == node.root_key and answer.status not in (503, NOT_SENT, NO_ANSWER) and (answer.status != 200 or expected not in answer.body):
                    self.wrong.append(f"{what} at {node}: {answer.status} {answer.body[:200]}")
            client.close()
            time.sleep(0.1)


def replace_each(nodes, rounds, is_ready=is_ready):
    """Kills each node in turn, empties it, starts it, and waits only until it is ready. Returns what was seen."""
    seconds = []
    with SteadyClient(nodes) as client:
        for node in nodes * rounds:
            wait_until("a last blob is acknowledged", lambda: client.upload_blob(node, f"last{len(seconds)}0"))
            node.destroy()
            client.await_writes()
            began = time.monotonic()
            node.start()
            wait_until(f"{node} is ready", lambda: is_ready(node))
            seconds.append(time.monotonic() - began)
    for node in nodes:
        _, *rows = node.output("member", "ls").splitlines()
        voters = [member for member in node.ask("GET", "/-/members")["members"] if member["voter"]]
        expect(len(rows) == len(nodes) and all("alive" in row for row in rows), f"{node} lists {rows}")
        expect([member["state"] for member in voters] == ["alive"] * len(nodes), f"the voters at {node} are {voters}")
    return f"{len(seconds)} nodes replaced, each ready after at most {max(seconds):.0f} s; {client}"
