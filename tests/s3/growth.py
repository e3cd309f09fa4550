"""Renews one lease and polls it in vain, 500,000 times each, on three nodes: `tests/s3/run growth.py --tmpfs`.

Needs root and `cargo build-daily`. It fails if a node's folder or a newcomer's download reaches
256 MiB, or if the second half of the run adds a tenth to a folder. The log's tail must fill in the first half, which
takes about 60,000 renewals. So must the trash, which keeps earlier leases in up to a tenth of the space: hence the
nodes are small.

The run has rounds. In each, the holder renews the lease at one node, and rivals try `If-None-Match: *` at the next.
Every renewal has new bytes and must succeed. The renewals of a round overlap, so the `If-Match` of each lists the
present tag and those of the others. With `--overlap 1` that is the ordinary compare-and-swap, which takes far longer.
"""

import namespaces

import argparse
import atexit
import hashlib
import os
import socket
import subprocess
import time
from collections import Counter
from pathlib import Path

from harness import wait_until
from load import BUCKET, presigned
from nodes import FOLDER, MIB, Node, network

LIMIT, SAMPLES = 256 * MIB, 100


class Connection:
    """A keep-alive connection for the lease. `http.client` would need more time than the nodes."""

    def __init__(self, node):
        host, port = node.authority.split(":")
        self.socket = socket.create_connection((host, int(port)))
        self.answers = self.socket.makefile("rb")
        head = "{} {} HTTP/1.1\r\nHost: {}\r\n".format
        self.heads = {method: head(method, presigned(node.authority, method, "lease"), node.authority) for method in ["GET", "PUT"]}

    def send(self, method, condition, body=""):
        self.socket.sendall(f"{self.heads[method]}{condition}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

    def receive(self):
        status, length = int(self.answers.readline().split()[1]), 0
        while (line := self.answers.readline().strip().lower()) != b"":
            if line.startswith(b"content-length:"):
                length = int(line.split(b":")[1])
        return status, self.answers.read(length)


class Lease:
    def __init__(self, nodes, overlap):
        self.holders, self.rivals = ([[Connection(node) for _ in range(overlap)] for node in nodes] for _ in range(2))
        self.rounds, self.renewals, self.polls = 0, Counter(), Counter()
        self.tag = nodes[0].s3.put_object(Bucket=BUCKET, Key="lease", Body=b"first", IfNoneMatch="*")["ETag"]
        # The tags of renewals that got 504, and so may still take effect.
        self.undecided = []

    def play_round(self):
        self.rounds += 1
        holders, rivals = self.holders[self.rounds % 3], self.rivals[(self.rounds + 1) % 3]
        bodies = [f'{{"holder": "first", "round": {self.rounds}, "renewal": {number}}}' for number in range(len(holders))]
        tags = [tag_of(body.encode()) for body in bodies]
        for number, (holder, rival) in enumerate(zip(holders, rivals)):
            expected = [self.tag, *self.undecided, *tags[:number], *tags[number + 1 :]]
            holder.send("PUT", "If-Match: " + ",".join(expected), bodies[number])
            rival.send("PUT", "If-None-Match: *", bodies[number].replace("first", "rival"))
        renewed = [holder.receive()[0] for holder in holders]
        self.renewals.update(renewed)
        self.polls.update(rival.receive()[0] for rival in rivals)
        assert set(self.renewals) <= {200, 503, 504} and set(self.polls) <= {412, 503, 504}, (self.renewals, self.polls)
        self.undecided += [tag for tag, status in zip(tags, renewed) if status == 504]
        possible = [tag for tag, status in zip(tags, renewed) if status == 200] or [self.tag]
        self.tag = tag_of(read(holders[0]))
        assert self.tag in possible + self.undecided, "the lease is not the last renewal"

    def done(self):
        return min(self.renewals[200], self.polls[412])


def tag_of(body):
    return f'"{hashlib.md5(body).hexdigest()}"'


def read(connection):
    for _ in range(10):
        connection.send("GET", "Accept: */*")
        status, body = connection.receive()
        if status != 503:
            break
    assert status == 200, body
    return body


def folder_size(node):
    """The length of all files, which is at least the room that they take."""
    return int(subprocess.run(["du", "-sb", "--exclude=reserve", node.data], capture_output=True).stdout.split()[0])


def traffic():
    """The bytes that anybody has sent in this namespace."""
    return int(Path("/proc/net/dev").read_text().split("lo:")[1].split()[0])


def processor_seconds(nodes):
    ticks = [Path(f"/proc/{node.process.pid}/stat").read_text().split()[13:15] for node in nodes]
    return sum(int(user) + int(system) for user, system in ticks) / os.sysconf("SC_CLK_TCK") + time.process_time()


def in_mib(sizes):
    return " ".join(f"{size / MIB:.1f}" for size in sizes) + " MiB"


def run(nodes, lease, count):
    """Plays rounds until both counts are reached. Returns the sizes of the folders after each hundredth."""
    samples, began = [], time.monotonic()
    for sample in range(1, SAMPLES + 1):
        while lease.done() < count * sample // SAMPLES:
            lease.play_round()
        samples.append([folder_size(node) for node in nodes])
        if sample % 5 == 0:
            status = nodes[0].status()
            times = f"{time.monotonic() - began:.0f} s ({processor_seconds(nodes):.0f} s of processor)"
            log = f"slot {status['history']['slot']}, tail {in_mib([status['history']['tail_bytes']])}"
            print(f"{lease.done()} in {times}: folders {in_mib(samples[-1])}, {log}, {status['blocks']} blocks", flush=True)
    return samples


def join(nodes, lease):
    """Adds a node. Returns it, and all traffic until it has applied the log and serves the lease."""
    slot, before = nodes[0].status()["history"]["slot"], traffic()
    newcomer = Node("--join", nodes[0].ask("POST", "/-/invitations")["invitation"])
    while (history := newcomer.status()["history"])["slot"] < slot or history["catching_up"]:
        assert traffic() - before < LIMIT, "the newcomer has not caught up"
        time.sleep(0.5)
    assert tag_of(read(Connection(newcomer))) == lease.tag
    return newcomer, traffic() - before


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--count", type=int, default=500_000, help="renewals, and as many polls")
parser.add_argument("--overlap", type=int, default=32, help="renewals in a round, and as many polls")
parser.add_argument("--tmpfs", action="store_true", help="keep the folders in memory, which saves the time of fsync")
parser.add_argument("--binary", default=os.environ["TARGET"] + "/daily/gossip-cdn")
options = parser.parse_args()
Node.binary = options.binary
if options.tmpfs:
    subprocess.check_call(["mount", "-t", "tmpfs", "tmpfs", FOLDER])
    atexit.register(subprocess.check_call, ["umount", "--lazy", FOLDER])
nodes = network("--space", "64MiB")
wait_until("all nodes vote", lambda: len(nodes[0].status()["epoch"]["voters"]) == 3)
nodes[0].s3.create_bucket(Bucket=BUCKET)
lease = Lease(nodes, options.overlap)
samples = run(nodes, lease, options.count)
half, whole = ([max(sizes) for sizes in zip(*part)] for part in [samples[: SAMPLES // 2], samples])
print(f"answers to renewals: {dict(lease.renewals)}; to polls: {dict(lease.polls)}")
print(f"largest folders in the first half: {in_mib(half)}; in the whole run: {in_mib(whole)}", flush=True)
newcomer, download = join(nodes, lease)
print(f"newcomer: download at most {in_mib([download])}, folder {in_mib([folder_size(newcomer)])}")
assert max(*whole, download, folder_size(newcomer)) < LIMIT, "too large"
assert all(end < 1.1 * middle for middle, end in zip(half, whole)), "the second half added a tenth or more"
