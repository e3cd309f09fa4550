"""Clients that send random requests to all nodes, and record them.

The keys are grouped in folders, and each folder has a history of its own. The clients move on to new folders as time
passes. That keeps each search small, hides no violation behind an earlier one, and leaves old objects that must survive
later faults.
"""

import hashlib
import random
import threading
import uuid
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from cluster import wait_until
from harness import now
from history import DEFINITE, KEYS, Request

# The clients use the two newest folders. A new one begins after so many seconds.
FOLDER_SECONDS = 5
# Each node has a client for each timeout. The patient one sees every 503 and 504. The impatient ones go on sending
# while the node hangs, so fresh requests are waiting when it returns.
TIMEOUTS = 1, 3, 30
WEIGHTS = {"get": 6, "list": 3, "put": 3, "put if absent": 2, "put if match": 3, "delete": 1, "delete if match": 1}
# A node stores small objects in its database, and larger ones in files.
SIZES = 32, 32, 32, 8_000, 100_000


class Workload:
    """The clients run while this context is open. Together they send at most `rate` requests a second."""

    def __init__(self, nodes, rate):
        self.nodes, self.folders = nodes, defaultdict(list)
        # When the latest successful write at each node began.
        self._last_write = dict.fromkeys(nodes, 0)
        # The value that a client saw last for each folder and key. Conditions name it, so that many of them hold.
        self._seen = {}
        self._pause, self._is_over = len(nodes) * len(TIMEOUTS) / rate, threading.Event()
        self._is_resting = False

    def __enter__(self):
        self._pool = ThreadPoolExecutor(len(self.nodes) * len(TIMEOUTS))
        self._clients = [self._pool.submit(self._run, node, timeout) for node in self.nodes for timeout in TIMEOUTS]
        return self

    def __exit__(self, *_):
        self._is_over.set()
        for client in self._clients:
            client.result()

    @contextmanager
    def resting(self):
        """The clients begin no request while this context is open."""
        self._is_resting = True
        yield
        self._is_resting = False

    def wait_for_writes(self):
        since = now()
        wait_until("every node accepts writes again", lambda: min(self._last_write.values()) > since)

    def read_everything(self):
        """Every node must be able to serve every folder and key."""

        def read_at(node):
            client = node.client()
            for folder in list(self.folders):
                for kind, key in ("list", None), *(("get", key) for key in KEYS):
                    wait_until(
                        f"node {node.number} answers a {kind} of {folder}/{key or ''}",
                        lambda: self._send(node, client, folder, kind, key).status in DEFINITE[kind],
                    )

        list(self._pool.map(read_at, self.nodes))

    def _run(self, node, timeout):
        client = node.client(timeout)
        while not self._is_over.wait(random.uniform(0, 2 * self._pause)):
            if self._is_resting:
                continue
            [kind] = random.choices(list(WEIGHTS), WEIGHTS.values())
            newest = int(now() / FOLDER_SECONDS)
            revisits = kind in ("get", "list") and random.random() < 0.1
            folder = random.randint(0 if revisits else max(newest - 1, 0), newest)
            self._send(node, client, folder, kind, None if kind == "list" else random.choice(KEYS))

    def _send(self, node, client, folder, kind, key):
        body = value = expected = None
        # The SDKs of AWS name their requests, and other clients do not.
        headers = {"amz-sdk-invocation-id": uuid.uuid4().hex} if random.random() < 0.5 else {}
        if kind.startswith("put"):
            body = uuid.uuid4().hex.encode() * (random.choice(SIZES) // 32)
            value = hashlib.md5(body).hexdigest()
        if kind.endswith("if absent"):
            headers["if-none-match"] = "*"
        if kind.endswith("if match"):
            expected = self._seen.get((folder, key), "0" * 32)
            headers["if-match"] = f'"{expected}"'

        begun = now()
        if kind == "list":
            answer = client.s3("GET", query={"list-type": 2, "prefix": f"{folder}/"})
        else:
            answer = client.s3(kind.split()[0].upper(), f"{folder}/{key}", body, headers)
        ended, status = now(), answer.status

        if status == 404 and answer.elements("Code") != ["NoSuchKey"]:
            status = f"404 {answer.elements('Code')}"
        elif status == 200 and kind == "get":
            value = hashlib.md5(answer.body).hexdigest()
        elif status == 200 and kind == "list":
            tags = (tag.replace("&quot;", "").strip('"') for tag in answer.elements("ETag"))
            value = dict(zip((name.removeprefix(f"{folder}/") for name in answer.elements("Key")), tags, strict=True))
        request = Request(begun, ended, node.number, kind, status, key, value, expected)
        self.folders[folder].append(request)
        if request.succeeded() and key and value:
            self._seen[folder, key] = value
        if request.succeeded() and request.is_write():
            self._last_write[node] = max(self._last_write[node], begun)
        return request
