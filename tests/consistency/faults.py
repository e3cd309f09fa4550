"""The faults. Each is a context manager that heals its fault at the end, and yields its victims.

A fault also collects evidence that it had an effect, and counts in `acted` only then.
"""

import itertools
import signal
import time
from collections import Counter
from contextlib import contextmanager
from email.utils import parsedate_to_datetime

from cluster import wait_until
from harness import NOT_SENT, NO_ANSWER
from network import CUT

KINDS = "kill", "stop", "pause", "partition", "link", "clock", "disk"
# Two clocks differ by up to 20 minutes. Each stays within the 15 minutes that a signed request allows.
CLOCK_OFFSETS = -600, -70, -5, 5, 70, 600


def _probe(node):
    return node.client(timeout=0.3).send("GET", "/healthz").status


def _clock_offset(node):
    """Seconds by which the node's clock is ahead. The `Date` header is cached, so a jump shows late."""
    return parsedate_to_datetime(node.request("GET", "/healthz").headers["date"]).timestamp() - time.time()


class Faults:
    def __init__(self, cluster, network, workload, chance):
        self.cluster, self.network, self.workload, self.chance, self.acted = cluster, network, workload, chance, Counter()

    def kill(self):
        """Crashes a minority, or sometimes all nodes."""
        victims = self.cluster.running() if self.chance.random() < 0.15 else self._minority()
        return self._down("kill", victims, signal.SIGKILL)

    def stop(self):
        """Shuts a minority down cleanly."""
        return self._down("stop", self._minority(), signal.SIGTERM)

    @contextmanager
    def pause(self):
        """Freezes a minority, as a suspended machine is frozen."""
        victims = self._minority()
        for node in victims:
            node.set_paused(True)
        yield victims
        self.acted["pause"] += any(_probe(node) == NO_ANSWER for node in victims)
        for node in victims:
            node.set_paused(False)

    def partition(self):
        """Separates a minority from the other nodes."""
        victims = self._minority()
        return self._cut("partition", victims, [node for node in self.cluster.nodes if node not in victims])

    @contextmanager
    def link(self):
        """Cuts the link between two nodes. Both still reach all others."""
        ends = self._pick(2)
        with self._cut("link", ends[:1], ends[1:]):
            yield ends

    @contextmanager
    def clock(self):
        """Makes clocks jump. They stay wrong, so that later faults meet wrong clocks too."""
        offsets = {node: self.chance.choice(CLOCK_OFFSETS) for node in self._pick(len(self.cluster.nodes) - 1)}
        for node, offset in offsets.items():
            node.set_clock(offset)
        wait_until("the clocks have jumped", lambda: all(abs(_clock_offset(node) - offsets[node]) < 3 for node in offsets))
        self.acted["clock"] += bool(offsets)
        yield list(offsets)

    @contextmanager
    def disk(self):
        """Destroys a node with its disk. It is started again with an empty one, and repairs itself."""
        [victim] = self._pick(1)
        others, old_id = [node for node in self.cluster.nodes if node is not victim], victim.status()["id"]
        victim.destroy()
        yield [victim]
        operator = self.chance.choice(others)
        victim.start()
        wait_until("the emptied node has found the network", victim.has_network)
        new_id = victim.status()["id"]
        wait_until("the new node votes", lambda: new_id in operator.status()["epoch"]["voters"])
        # Every upload passes through the repair queues, so they are never empty while clients write.
        with self.workload.resting():
            for node in *others, victim:
                wait_until(f"node {node.number} has repaired its copies", node.has_repaired)
        self.acted["disk"] += new_id != old_id

    def _pick(self, count):
        """Up to so many running nodes. The leader is among them in at least half of the cases."""
        nodes = self.cluster.running()
        self.chance.shuffle(nodes)
        if self.chance.random() < 0.5:
            leader = self.cluster.leader()
            nodes.sort(key=lambda node: node is not leader)
        return nodes[:count]

    def _minority(self):
        return self._pick(self.chance.randint(1, (len(self.cluster.nodes) - 1) // 2))

    @contextmanager
    def _down(self, kind, victims, how):
        for node in victims:
            node.stop(how)
        yield victims
        self.acted[kind] += any(_probe(node) == NOT_SENT for node in victims)
        for node in victims:
            node.start()

    @contextmanager
    def _cut(self, kind, these, those):
        dropped = self.network.dropped
        heal = self.network.impair([(a.host, b.host) for a, b in itertools.product(these, those)], CUT)
        yield these
        heal()
        self.acted[kind] += self.network.dropped > dropped
