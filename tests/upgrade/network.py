"""Usage: network.py OLD NEW

Upgrades three nodes one by one under load, as docs/upgrading.md describes: first a locked network, and then an open one
with its bootstrap node. The first node is also rolled back, unless its folder was converted. Halfway, a node joins with
the new binary. In the open network, one with the old binary joins too.

The upgraded open network then meets another one that has the old binary and files of the same names, first at its own
bootstrap node and then at the other's. Nothing may pass between them.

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

import harness
from fixture import OPEN_KEY, OPEN_SECRET
from folder import folder_format
from harness import wait_until
from nodes import FOLDER, Node, client, send
from writes import FAILURES, KINDS, command, create_buckets, lost, native_strong, put

# How many writes of each kind each node must acknowledge after each step.
WRITES_PER_STEP = 3
# For how many seconds two networks stay in contact: two registrations at a bootstrap node, and many exchanges.
CONTACT = 12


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
    """Three nodes and their load. A subclass starts the nodes, and says what happens halfway and at the end."""

    def __init__(self, nodes):
        self.nodes, self.lost, self.verified = nodes, set(), 0
        wait_until("all nodes vote", lambda: all(len(node.status()["epoch"]["voters"]) == 3 for node in self.nodes))
        create_buckets(self.nodes[0])
        self.load = Load(self.nodes)

    def upgrade(self, old, new):
        self.check("before the upgrade")
        format_before = folder_format(self.nodes[2])
        self.replace(2, new, "upgraded")
        if folder_format(self.nodes[2]) == format_before:
            self.replace(2, old, "rolled back")
            self.replace(2, new, "upgraded again")
        self.replace(1, new, "upgraded")
        self.grow(old, new)
        print(command(self.nodes[0], "members").stdout, end="")
        self.replace(0, new, "upgraded")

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

    def add(self, node, release):
        self.nodes.append(node)
        self.put_into_service(node, f"node {len(self.nodes)} joined with the {release} binary")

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


class LockedNetwork(Network):
    def __init__(self, binary):
        Node.binary = binary
        founder = Node()
        super().__init__([founder, *(Node("--join", invitation(founder)) for _ in range(2))])

    def grow(self, old, new):
        Node.binary = new
        self.add(Node("--join", invitation(self.nodes[0]), "--no-vote"), "new")

    def kill(self):
        for node in self.nodes:
            node.kill()


class OpenNetwork(Network):
    def __init__(self, binary):
        self.bootstrap, nodes = start_open_network(binary, "open", 3)
        super().__init__(nodes)

    def upgrade(self, old, new):
        super().upgrade(old, new)
        self.replace(4, new, "upgraded")
        self.meet_other_network(old)

    def grow(self, old, new):
        """Adds a node of each release, while the bootstrap node has the other."""
        self.add(self.start_node(new), "new")
        self.bootstrap.stop(signal.SIGTERM)
        self.bootstrap.binary = new
        self.bootstrap.start()
        self.check("the bootstrap node upgraded")
        self.add(self.start_node(old), "old")

    def start_node(self, binary):
        data = self.bootstrap.data.with_name(f"node-{len(self.nodes) + 1}")
        node = harness.Node(binary, data, "--bootstrap", self.bootstrap.url, log=data.with_suffix(".log")).start()
        node.s3 = client(node.url, OPEN_KEY, OPEN_SECRET)
        return node

    def meet_other_network(self, old):
        other_bootstrap, [stranger] = start_open_network(old, "other", 1)
        wait_until("the stranger is ready", lambda: send("GET", stranger.url + "/readyz?strong").status == 200)
        create_buckets(stranger)
        # The stranger's writes are the later ones, so they would win in a merge.
        ours = [native_strong(self.nodes[0]) for _ in range(3)]
        overwritten, deleted, only_ours = (path for path, _ in ours)
        theirs = [put(stranger, overwritten), (deleted, None), (only_ours, None), native_strong(stranger)]
        put(stranger, deleted)
        stranger.request("DELETE", deleted)
        self.load.acknowledged += ours
        only_theirs = theirs[-1][0]

        def check_apart(step, root, witnesses):
            wait_until("the networks have met", lambda: any(map(has_met_other_network, witnesses)), pause=0.1)
            time.sleep(CONTACT)
            self.check(step)
            for node in self.nodes:
                assert not lost(node, [*ours, (only_theirs, None)])
                assert stranger.url not in [member["address"] for member in node.ask("GET", "/-/members")["members"]]
            assert stranger.status()["root"] == root
            theirs.append(native_strong(stranger))
            assert not lost(stranger, theirs)

        root = stranger.status()["root"]
        restart_with_bootstrap(stranger, self.bootstrap)
        check_apart("an old node of another network at the bootstrap node", root, self.nodes)
        restart_with_bootstrap(stranger, other_bootstrap)

        root = stranger.status()["root"]
        stray = self.nodes[0]
        self.load.nodes = self.nodes[1:]
        restart_with_bootstrap(stray, other_bootstrap)
        self.put_into_service(stray, "node 1 restarted")
        check_apart("node 1 at the old bootstrap node of another network", root, [stray])
        stranger.kill()
        other_bootstrap.kill()

    def kill(self):
        for server in [*self.nodes, self.bootstrap]:
            server.kill()


def invitation(node):
    return node.ask("POST", "/-/invitations")["invitation"]


def start_open_network(binary, name, count):
    """Returns a bootstrap node, and its nodes with their S3 clients."""
    (FOLDER / name).mkdir()
    bootstrap, nodes = harness.start_open_network(binary, FOLDER / name, count)
    for node in nodes:
        node.s3 = client(node.url, OPEN_KEY, OPEN_SECRET)
    return bootstrap, nodes


def restart_with_bootstrap(node, bootstrap):
    node.stop(signal.SIGTERM)
    node.flags = ["--bootstrap", bootstrap.url]
    node.start()


def has_met_other_network(node):
    return node.status()["history"]["other_networks"]


def run(network, old, new):
    """Upgrades a network under load, prints its figures, and returns whether it has lost nothing."""
    load, before = network.load, network.protocols()[0]
    with ThreadPoolExecutor(len(KINDS)) as pool:
        clients = [pool.submit(load.run, kind) for kind in KINDS]
        try:
            network.upgrade(old, new)
        finally:
            load.is_over.set()
    for each in clients:
        each.result()
    network.verify(0)
    print({kind.__name__: sum(load.counts[node, kind] for node in network.nodes) for kind in KINDS})
    print(f"The protocol went from version {before} to {network.protocols()[0]}. The slowest write took {load.slowest:.1f} s.")
    print(f"{len(network.lost)} of {network.verified} acknowledged writes were lost; {len(load.failures)} others failed.")
    network.kill()
    return not network.lost


def main(old, new):
    print("A locked network:")
    is_locked_whole = run(LockedNetwork(old), old, new)
    print("An open network:")
    is_open_whole = run(OpenNetwork(old), old, new)
    return 0 if is_locked_whole and is_open_whole else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
