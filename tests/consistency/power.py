"""Cuts the power of nodes while clients write, and checks that nothing acknowledged is lost.

Each node has a disk with a volatile cache. With several nodes, the rounds take turns in cutting one and all. Every node
must start again, and must not take what the cut has torn for damage. In a last round, the control, the disks ignore
flushes, and the check must fail.
"""

import contextlib
import random
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from cluster import Cluster, argument_parser, wait_until
from harness import Failure, expect
from history import CHANGED_NOTHING
from network import Network
from volatile_disk import VolatileDisk

# In the database, a file without a tree, and a file with one. `None` is a delete.
SIZES = 300, 300, 20_000, 20_000, 100_000, 1_200_000, None
WRITERS, KEYS_PER_WRITER = 4, 12


class Writer:
    """Overwrites and deletes its keys. `allowed` has what each may contain: what was acknowledged, or not answered."""

    def __init__(self, name):
        self.allowed, self.acknowledged = {f"{name}/{number}": [None] for number in range(KEYS_PER_WRITER)}, 0

    def run(self, node, is_over):
        client = node.client()
        while not is_over.is_set():
            key, size = random.choice(list(self.allowed)), random.choice(SIZES)
            body = size and random.randbytes(size)
            status = client.s3("PUT" if body else "DELETE", key, body).status
            if status not in (200, 204):
                self.allowed[key] += [] if status in CHANGED_NOTHING else [body]
                return
            self.allowed[key] = [body]
            self.acknowledged += 1

    def check(self, node):
        client = node.client()
        for key, allowed in self.allowed.items():
            answer = wait_until(f"{node} serves {key}", lambda: (answer := client.s3("GET", key)).status in (200, 404) and answer)
            expect((answer.body if answer.status == 200 else None) in allowed, f"{node} has lost the last write of {key}")


class Run:
    def __init__(self, cluster, disks):
        self.cluster, self.disks, self.tally = cluster, disks, Counter()
        self.writers = [Writer(f"writer{number}") for number in range(WRITERS)]

    def round(self, victims):
        is_over, before = threading.Event(), self.acknowledged()
        with ThreadPoolExecutor(WRITERS) as pool:
            runs = [pool.submit(writer.run, random.choice(self.cluster.nodes), is_over) for writer in self.writers]
            try:
                wait_until("writes are acknowledged", lambda: self.acknowledged() > before + WRITERS)
                time.sleep(random.uniform(0, 3))
                lost = sum(self.disks[node].cut_power() for node in victims)
                for node in victims:
                    node.kill()
            finally:
                is_over.set()
        for run in runs:
            run.result()
        self.tally.update({"cuts": 1, "cuts that lost cached sectors": bool(lost), "writes": self.acknowledged() - before})
        for node in victims:
            self.disks[node].restore_power()
            node.start()
        self.check()

    def acknowledged(self):
        return sum(writer.acknowledged for writer in self.writers)

    def check(self):
        for node in self.cluster.nodes:
            wait_until(f"{node} is ready", lambda: node.request("GET", "/readyz?strong", check=False).status == 200)
            for writer in self.writers:
                writer.check(node)
            expect(not any(node.status()["damage"].values()), f"{node} has found damage: {node.status()['damage']}")

    def control(self):
        for disk in self.disks.values():
            disk.ignores_flushes = True
        try:
            self.round(self.cluster.nodes)
        except Failure as failure:
            return print(f"the control has failed, as it must: {failure}")
        raise Failure("disks that ignore flushes have lost nothing, so this test shows nothing")


def main():
    parser = argument_parser(__doc__, "debug")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--cuts", type=int, default=50)
    options = parser.parse_args()
    # Each node has a mount namespace of its own, which must let go of a disk when this one does.
    subprocess.run(["mount", "--make-rshared", "/"], check=True)
    cluster = Cluster(Network().add_hosts(options.nodes), options.binary)
    disks = {node: VolatileDisk(cluster.folder / f"disk{node.number}", 1024) for node in cluster.nodes}
    for node, disk in disks.items():
        node.data = disk.folder / "data"
    with cluster, contextlib.ExitStack() as cleanup:
        cluster.stop_self_repair()
        for node, disk in disks.items():
            cleanup.callback(disk.remove)
            cleanup.callback(node.kill)
        run = Run(cluster, disks)
        for number in range(options.cuts):
            run.round(cluster.nodes if number % 2 else [random.choice(cluster.nodes)])
        print(f"nothing acknowledged was lost: {dict(run.tally)}")
        run.control()


main()
