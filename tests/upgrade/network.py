"""Usage: network.py OLD NEW

Upgrades three nodes one by one under load, as docs/upgrading.md describes. The first is also rolled back, unless its
folder was converted, and a fourth node joins with the new binary and an invitation from the old one.

After each step, every node must acknowledge every kind of write, and show every write that any node has acknowledged
since the step before. At the end, every node must show all writes.
"""

import itertools
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from folder import folder_format
from harness import wait_until
from nodes import Node, send
from writes import FAILURES, KINDS, command, create_buckets, lost

# How many writes of each kind each node must acknowledge after each step.
WRITES_PER_STEP = 3


class Load:
    """One client for each kind of write. Like a load balancer, they avoid a node that is being replaced."""

    def __init__(self, nodes):
        self.nodes, self.is_over, self.is_paused = list(nodes), threading.Event(), False
        self.acknowledged, self.failures, self.counts, self.slowest = [], [], Counter(), 0

    def run(self, kind):
        for turn in itertools.count():
            if self.is_over.wait(0.1):
                return
            if self.is_paused:
                continue
            nodes = self.nodes
            node, begun = nodes[turn % len(nodes)], time.monotonic()
            try:
                self.acknowledged.append(kind(node))
                self.counts[node, kind] += 1
            except FAILURES as error:
                self.failures.append(error)
                print(f"  {kind.__name__} at {node.url} failed after {time.monotonic() - begun:.0f} s: {error}")
            self.slowest = max(self.slowest, time.monotonic() - begun)

    def await_writes(self):
        before = self.counts.copy()
        for each in [(node, kind) for node in self.nodes for kind in KINDS]:
            for count in range(before[each], before[each] + WRITES_PER_STEP):
                wait_until("a write is acknowledged", lambda: self.counts[each] > count)


class Network:
    def __init__(self, binary):
        Node.binary = binary
        self.nodes, self.lost, self.verified = [Node()], set(), 0
        self.nodes += [Node("--join", self.invitation()) for _ in range(2)]
        wait_until("all nodes vote", lambda: all(len(node.status()["epoch"]["voters"]) == 3 for node in self.nodes))
        create_buckets(self.nodes[0])
        self.load = Load(self.nodes)

    def invitation(self):
        return self.nodes[0].ask("POST", "/-/invitations")["invitation"]

    def put_into_service(self, node, step):
        wait_until("the node is ready", lambda: send("GET", node.url + "/readyz?strong").status == 200)
        self.load.nodes = list(self.nodes)
        self.check(step)

    def replace(self, index, binary, step):
        node = self.nodes[index]
        self.load.await_writes()
        self.load.nodes = [other for other in self.nodes if other is not node]
        node.stop(signal.SIGTERM)
        # The node will have to catch up with these.
        self.load.await_writes()
        node.binary = binary
        node.start()
        self.put_into_service(node, f"node {index + 1} {step}")

    def add(self, binary):
        Node.binary = binary
        self.nodes.append(Node("--join", self.invitation(), "--no-vote"))
        self.put_into_service(self.nodes[-1], f"node {len(self.nodes)} joined")

    def protocols(self):
        return [node.status()["protocol"] for node in self.nodes]

    def check(self, step):
        self.load.await_writes()
        # On a slow machine the checks would fall further behind the writes with each step.
        self.load.is_paused = True
        self.verify(self.verified)
        protocols = self.protocols()
        for node in self.nodes:
            status = node.status()
            rejected = [each for each in status["misbehaviour"] if each["kind"] in ["foreign", "malformed"]]
            assert not rejected and not status["incompatible"], status
            wait_until("the node knows every protocol version", lambda: Counter(each["protocol"] for each in node.ask("GET", "/-/network")["nodes"]) == Counter(protocols))
        if len(set(protocols)) > 1:
            assert "different releases" in command(self.nodes[0], "doctor").stdout
        print(time.strftime("%T"), f"{step}: protocols {protocols}, {self.verified} writes, {len(self.lost)} lost")
        self.load.is_paused = False

    def verify(self, first):
        expected = self.load.acknowledged[first:]
        with ThreadPoolExecutor() as pool:
            self.lost.update(*pool.map(lambda node: lost(node, expected), self.nodes))
        self.verified = first + len(expected)


def upgrade(network, old, new):
    network.check("before the upgrade")
    format_before = folder_format(network.nodes[2])
    network.replace(2, new, "upgraded")
    if folder_format(network.nodes[2]) == format_before:
        network.replace(2, old, "rolled back")
        network.replace(2, new, "upgraded again")
    network.replace(1, new, "upgraded")
    network.add(new)
    print(command(network.nodes[0], "members").stdout, end="")
    network.replace(0, new, "upgraded")


def main(old, new):
    network = Network(old)
    load, before = network.load, network.protocols()[0]
    with ThreadPoolExecutor(len(KINDS)) as pool:
        clients = [pool.submit(load.run, kind) for kind in KINDS]
        try:
            upgrade(network, old, new)
        finally:
            load.is_over.set()
    for each in clients:
        each.result()
    network.verify(0)
    print({kind.__name__: sum(load.counts[node, kind] for node in network.nodes) for kind in KINDS})
    print(f"The protocol went from version {before} to {network.protocols()[0]}. The slowest write took {load.slowest:.1f} s.")
    print(f"{len(network.lost)} of {network.verified} acknowledged writes were lost; {len(load.failures)} others failed.")
    return 1 if network.lost else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
