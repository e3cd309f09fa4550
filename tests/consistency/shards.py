"""Erasure codes on six nodes, while nodes are down, killed, added and destroyed (proposal 0063)."""

import contextlib
import itertools
import random
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

from client import BUCKET
from cluster import Cluster, argument_parser, wait_until
from harness import expect, now
from network import Network

KIB, MIB = 1 << 10, 1 << 20
SPACE = 256 * MIB
LARGE = [256 * KIB, MIB + 1, 3 * MIB, 40 * MIB]


def content_of(path):
    """Every path ends with the size of its file."""
    return random.Random(path).randbytes(int(path.rsplit("-")[-1]))


def put(node, path):
    """Returns whether the node has acknowledged the file."""
    with contextlib.closing(node.client()) as client:
        headers = {"authorization": f"Bearer {node.bearer}", "accept": "application/json"}
        answer = client.send("PUT", path, content_of(path), headers)
    return answer.status in (200, 201)


def fill(cluster, sizes, bucket=BUCKET):
    """Returns the paths of the files."""
    paths = [f"/{bucket}/{number}-{size}" for number, size in enumerate(sizes)]
    expect(all(map(put, itertools.cycle(cluster.nodes), paths)), "an upload has failed")
    cluster.await_repair()
    return paths


def is_read(node, path, query=""):
    with contextlib.closing(node.client()) as client:
        answer = client.send("GET", path) if path.startswith("/public/") else client.native("GET", path + query)
    expect(answer.status == 503 or answer.body == content_of(path), f"{node} has answered {path} with {answer.status}, and other bytes")
    return answer.status == 200


def pieces_by_block(nodes):
    """Looks twice, so that it does not miss a piece that moves meanwhile."""
    blocks = defaultdict(set)
    for node in nodes * 2:
        for block, shard in node.pieces():
            blocks[block].add((node, shard))
    return blocks


def survives(pieces, lost):
    left = {shard for node, shard in pieces if node not in lost}
    return None in left or any(sum(other[:2] == (k, m) for other in left) >= k for k, m, _ in left)


def pairs_down(cluster, _):
    cluster.start().set_code("4+2")
    sizes = [100 * KIB] * 30 + LARGE
    paths = [*fill(cluster, sizes), *fill(cluster, sizes, "public")]
    cluster.nodes[0].output("bucket", "public", "public")
    for pair in itertools.combinations(cluster.nodes, 2):
        cluster.empty_caches()
        for node in pair:
            node.stop()
        reader = random.choice(cluster.running())
        expect(all(is_read(reader, path) for path in paths if path.startswith("/public/")), "a public file was refused")
        wait_until("the voters have a leader", lambda: reader.client().s3("GET").status == 200)
        expect(all(is_read(reader, path) for path in paths), "a private file was refused")
        for node in pair:
            node.start()
        wait_until("all nodes are back", cluster.is_whole)
        cluster.await_repair()
    return f"{len(paths)} files were read without each of the 15 pairs of nodes"


def three_lost(cluster, _):
    cluster.start().set_code("4+2")
    paths = fill(cluster, [100 * KIB] * 100 + [300 * KIB] * 40 + LARGE)
    for node in cluster.nodes[3:]:
        node.destroy()
    reader = cluster.nodes[0]
    wait_until("three nodes are dead", lambda: reader.status()["live_members"] == 3)
    listed = {"/" + line.removesuffix("encrypted").split()[-1] for line in reader.output("ls", "--lost").splitlines()[1:]}
    with ThreadPoolExecutor(16) as pool:
        refused = set(pool.map(lambda path: None if is_read(reader, path, "?stale") else path, paths)) - {None}
    expect(listed == refused and listed, f"the list of lost files is wrong about {listed ^ refused}")
    return f"exactly the {len(listed)} unreadable files of {len(paths)} are listed"


class Disturbance:
    """Writes files and kills nodes. Checks that a file that has once survived any two losses always does."""

    def __init__(self, cluster, files):
        self.cluster, self.files, self.kills, self.checks = cluster, files, 0, 0
        # The name of an encrypted block is not the hash of its file, so the names come from the disks.
        self.settled = set(pieces_by_block(cluster.nodes))
        self.acknowledged = list(self.settled)
        self.fullest, self.has_ended = 0, threading.Event()

    def write(self):
        while not self.has_ended.wait(1):
            path = f"/{BUCKET}/new{random.getrandbits(64)}-{300 * KIB}"
            before = set(pieces_by_block(self.cluster.nodes))
            if put(random.choice(self.cluster.nodes), path):
                self.files.append(path)
                self.acknowledged += set(pieces_by_block(self.cluster.nodes)) - before

    def check(self):
        while not self.has_ended.wait(0.2):
            acknowledged, blocks = list(self.acknowledged), pieces_by_block(self.cluster.nodes)
            pairs = list(itertools.combinations(self.cluster.nodes, 2))
            safe = {block for block in acknowledged if all(survives(blocks[block], pair) for pair in pairs)}
            expect(self.settled <= safe, f"{self.settled - safe} would not survive two losses")
            self.settled, self.checks = safe, self.checks + 1

    def convert(self, code):
        self.cluster.set_code(code)
        killed = now() - 8

        def has_ended():
            nonlocal killed
            self.fullest = max(self.fullest, sum(node.placement()["kept_bytes"] for node in self.cluster.nodes))
            if now() > killed + 10:
                node = random.choice(self.cluster.nodes)
                node.stop()
                node.start()
                wait_until("the node is back", self.cluster.is_whole)
                killed, self.kills = now(), self.kills + 1
            return self.cluster.nodes[0].health()["storage"]["converting_bytes"] < MIB

        wait_until(f"the files have the code {code}", has_ended, seconds=600, pause=0.5)


def conversion(cluster, _):
    cluster.start().set_code("off")
    files = fill(cluster, [MIB] * (6 * SPACE * 8 // 10 // 3 // MIB))
    disturbance, seconds = Disturbance(cluster, files), {}
    with ThreadPoolExecutor() as pool:
        tasks = [pool.submit(disturbance.write), pool.submit(disturbance.check)]
        try:
            for code in "2+2", "4+2", "off":
                began = now()
                disturbance.convert(code)
                seconds[code] = round(now() - began)
        finally:
            disturbance.has_ended.set()
    for task in tasks:
        task.result()
    cluster.await_repair()
    wait_until("no shard is left", lambda: not any(shard for node in cluster.nodes for _, shard in node.pieces()))
    expect(all(is_read(cluster.nodes[0], path) for path in files), "a file was refused")
    fullest = disturbance.fullest / 6 / SPACE
    return f"{len(files)} files, {disturbance.kills} kills, {disturbance.checks} checks, at most {fullest:.0%} full; seconds: {seconds}"


def growth(cluster, network):
    cluster.start().set_code("4+2")
    files = fill(cluster, [4 * MIB] * 150)
    cluster.empty_caches()
    computed = lambda: sum(node.status()["transfers"]["shards_computed"] for node in cluster.running())
    received = lambda: sum(node.received_bytes() for node in cluster.running())
    has_all_shards = lambda: sum(node.placement()["shards"] for node in cluster.running()) == 6 * len(files)
    computed_before, received_before = computed(), received()
    newcomer = cluster.add_node(*network.add_hosts(1), "--space", str(2 * SPACE))
    wait_until("the newcomer has shards", lambda: newcomer.placement()["shards"] > len(files) * 0.8, pause=1)
    cluster.await_repair()
    wait_until("the moved shards are handed off", has_all_shards)
    ratio = (received() - received_before) / newcomer.placement()["kept_bytes"]
    expect(ratio <= 1.3 and computed() == computed_before, f"{ratio:.2f} shares moved, {computed() - computed_before} shards computed")

    newcomer.output("data", "settings", "away=10s")
    lost, began = cluster.nodes[1].placement()["shards"], now()
    cluster.nodes[1].destroy()
    wait_until("the shards are rebuilt", has_all_shards)
    seconds = now() - began
    for node in cluster.nodes[2:4]:
        node.stop()
    expect(all(is_read(newcomer, path, "?stale") for path in files), "a file was refused")
    return f"{ratio:.2f} times the newcomer's share crossed the network; {lost} lost shards were rebuilt after {seconds:.0f} s"


CASES = {play.__name__: play for play in (pairs_down, three_lost, conversion, growth)}


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("names", nargs="*", metavar="CASE", help=f"any of: {', '.join(CASES)} (default: all)")
    options, network = parser.parse_args(), Network()
    for name in options.names or CASES:
        cluster, began = Cluster(network.add_hosts(6), options.binary), now()
        for node in cluster.nodes:
            node.flags = "--space", str(SPACE)
        with contextlib.ExitStack() as stack:
            stack.push(cluster)
            print(f"{name}: {CASES[name](cluster, network)} ({now() - began:.0f} s)")


if __name__ == "__main__":
    main()
