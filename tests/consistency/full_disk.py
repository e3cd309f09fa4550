"""Fills a network that has one small disk, overwrites and deletes in it, and checks that no node serves the past.

1. Clients upload small and large objects at all nodes, until the node with the small disk answers 507.
2. They overwrite and delete their keys, and read and list them at every node. Each key has one client, so a request
   with credentials has one right answer. A node may refuse it, but must not give an older or a shorter one. Meanwhile
   a public file is replaced every second. No node that is ready may serve a version that was replaced 5 s ago.
3. Everything is deleted. Within two minutes, the small node must accept a file of half its space.

With more than three nodes, placement gives the small node only its share, so the others get twice its size as their
space, and the whole network fills up. Each kind of 503 is counted with the beginning of its message.
"""

import itertools
import json
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from client import BUCKET
from cluster import Cluster, argument_parser, wait_until
from harness import Failure, now
from history import CHANGED_NOTHING
from network import Network

MIB = 1 << 20
NOISE = random.randbytes(2 * MIB)
# The first three are stored in the database, and the others in files.
SIZES, WEIGHTS = (1000, 20_000, 60_000, 300_000, 2 * MIB), (20, 20, 100, 5, 1)
CLIENTS = 4
PUBLIC_SECONDS, ROOM_SECONDS = 5, 120


def content(key, version):
    """The bytes of a version, which is a serial number and a size."""
    serial, size = version
    return f"{key} {serial} ".encode().ljust(64) + NOISE[64:size]


def outcome(answer):
    reason = answer.elements("Message") if answer.status == 503 else []
    return " ".join([str(answer.status), *(text[:70] for text in reason)])


class Owner:
    """The only client of the keys below one prefix."""

    def __init__(self, nodes, prefix):
        self.clients, self.prefix, self.serials = [node.client() for node in nodes], prefix, itertools.count()
        # For each key the acknowledged version, and those that got no answer. `None` is the absence of the key.
        self.versions, self.counts = {}, Counter()

    def write(self, at, key, version):
        allowed = self.versions.setdefault(key, [None])
        method, body = ("PUT", content(key, version)) if version else ("DELETE", None)
        answer = self.clients[at].s3(method, key, body)
        status = answer.status
        self.counts[f"node {at} {method} {outcome(answer)}"] += 1
        if status in (200, 204):
            allowed[:] = [version]
        elif status not in (*CHANGED_NOTHING, 507):
            allowed.append(version)
        return status

    def new_version(self):
        return next(self.serials), random.choices(SIZES, WEIGHTS)[0]

    def fill(self):
        """Uploads until the last node has refused ten uploads in a row."""
        refused = 0
        for number in itertools.count():
            at = number % len(self.clients)
            status = self.write(at, f"{self.prefix}{number}", self.new_version())
            if at == len(self.clients) - 1 and (refused := refused + 1 if status == 507 else 0) == 10:
                return

    def read(self, at, key):
        answer, allowed = self.clients[at].s3("GET", key), self.versions[key]
        is_right = {200: answer.body in (content(key, version) for version in allowed if version), 404: None in allowed}
        self._judge(at, "GET", outcome(answer), is_right.get(answer.status, True), f"{key}: {answer.body[:40]}, not {allowed}")

    def list(self, at, prefix):
        sizes, query = {}, {"list-type": 2, "prefix": prefix}
        while True:
            answer = self.clients[at].s3("GET", query=query)
            sizes |= zip(answer.elements("Key"), map(int, answer.elements("Size")))
            if not (token := answer.elements("NextContinuationToken")):
                break
            query["continuation-token"] = token[0]
        keys = {key for key in self.versions if key.startswith(prefix)} | set(sizes)
        wrong = [key for key in keys if sizes.get(key) not in (version and version[1] for version in self.versions.get(key, []))]
        self._judge(at, "LIST", outcome(answer), answer.status != 200 or not wrong, f"{prefix}: {wrong[:5]}")

    def _judge(self, at, operation, status, is_right, detail):
        self.counts[f"node {at} {operation} {status}" if is_right else "WRONG"] += 1
        if not is_right:
            print(f"{now():7.1f} node {at} answered {operation} with {status} for {detail}")

    def churn(self, until, pause):
        """Writes more than it deletes, so that the small disk stays full."""
        keys = list(self.versions)
        while now() < until:
            key, began = random.choice(keys), now()
            self.write(random.randrange(len(self.clients)), key, self.new_version() if random.random() < 0.9 else None)
            for at in range(len(self.clients)):
                self.read(at, key)
            self.list(random.randrange(len(self.clients)), key[: len(self.prefix) + 2])
            time.sleep(max(0, began + pause - now()))

    def delete_all(self):
        for key in [key for key, allowed in self.versions.items() if allowed != [None]]:
            wait_until(f"{key} is deleted", lambda: self.write(0, key, None) == 204)


def watch_public_file(nodes, until):
    """Replaces a public file every second, and reads it at each node without credentials."""
    clients, replaced, counts = [node.client() for node in nodes], {}, Counter()
    for serial in itertools.count():
        if now() > until:
            return counts
        if clients[0].s3("PUT", "public", content("public", (serial, 20_000))).status == 200:
            replaced |= {older: now() for older in range(serial) if older not in replaced}
        time.sleep(1)
        for at, client in enumerate(clients):
            ready, began = client.send("GET", "/readyz").status, now()
            answer = client.send("GET", f"/{BUCKET}/public")
            served = int(answer.body.split()[1]) if answer.status == 200 else -1
            is_stale = ready == 200 and answer.status in (200, 404) and began - replaced.get(max(served, 0), began) > PUBLIC_SECONDS
            counts["WRONG" if is_stale else f"node {at} public GET {answer.status}, ready {ready}"] += 1


def describe(node):
    status = node.status()
    sizes = {**status["disk"], "blocks": status["block_bytes"]}
    return ", ".join(f"{name} {size / MIB:.0f} MiB" for name, size in sizes.items())


def play(nodes, seconds, rate):
    small, owners = nodes[-1], [Owner(nodes, f"client{number}/") for number in range(CLIENTS)]
    space = int(small.metric("space_bytes"))
    nodes[0].ask("PATCH", f"/-/buckets/{BUCKET}?public=true")
    with ThreadPoolExecutor(CLIENTS + 1) as pool:
        list(pool.map(Owner.fill, owners))
        print(f"{now():7.1f} full after {sum(len(owner.versions) for owner in owners)} keys: {describe(small)}")
        until = now() + seconds
        public = pool.submit(watch_public_file, nodes, until)
        list(pool.map(lambda owner: owner.churn(until, CLIENTS / rate), owners))
        counts = sum((owner.counts for owner in owners), public.result())
        print(f"{now():7.1f} overwritten and deleted: {describe(small)}\n{json.dumps(counts, indent=2, sort_keys=True)}")
        list(pool.map(Owner.delete_all, owners))
    deleted, half = now(), random.randbytes(space // 2)
    while (status := small.client(ROOM_SECONDS).s3("PUT", "half", half).status) != 200:
        if now() > deleted + ROOM_SECONDS:
            raise Failure(f"the small node answers {status} to half of its space: {describe(small)}")
        time.sleep(1)
    print(f"{now():7.1f} it accepted {len(half) / MIB:.0f} MiB {now() - deleted:.0f} s after the last delete: {describe(small)}")
    if counts["WRONG"] or now() > deleted + ROOM_SECONDS or small.metric("store_faults_total"):
        raise Failure(f"{counts['WRONG']} wrong answers, {small.metric('store_faults_total'):.0f} errors of the small disk")


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("--seconds", type=int, default=600, help="how long to overwrite and delete")
    parser.add_argument("--rate", type=float, default=20, help="writes a second, each with a read at every node and a list")
    parser.add_argument("--disk", type=int, default=256, help="the size of the small disk in MiB")
    parser.add_argument("--nodes", type=int, default=5)
    arguments = parser.parse_args()
    cluster = Cluster(Network().add_hosts(arguments.nodes), arguments.binary)
    cluster.nodes[-1].use_small_disk(arguments.disk)
    for node in cluster.nodes[:-1] if arguments.nodes > 3 else []:
        node.flags = ["--space", f"{2 * arguments.disk}MiB"]
    with cluster:
        play(cluster.nodes, arguments.seconds, arguments.rate)


if __name__ == "__main__":
    main()
