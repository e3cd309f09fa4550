"""Five nodes with an erasure code, sites, events and DNS serve for two hours under kills, cuts, rot and wrong clocks.

No answer may be wrong, and no event lost. Memory, open files and disk must stay level: their medians in the last quarter
of the run are compared with those in the second. A restart would hide a leak, so two of the nodes are never killed.
A node keeps an hour of its log of writes, so memory and disk grow a little in the first half.
"""

import random
import re
import signal
import statistics
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from churn import size
from cluster import Cluster, argument_parser, wait_until
from faults import Faults
from harness import expect, now
from network import Network
from rot import PLACES, flip, random_bit, tree_bits
from visitors import Visitors

KINDS = "kill", "partition", "link", "clock", "rot"
# Seconds that a fault lasts. After a minute, a dead node loses its vote.
DURATIONS = 3, 12, 12, 30, 90
REST = 20
NEVER_KILLED = 2
MAX_GROWTH = 1.25
# What has a bound must reach it early in the run. That of the trash is a tenth of the space.
FLAGS = "--dns", "0.0.0.0", "--space", "512MiB", "--cache", "1MiB", "--keep-tombstones", "5m", "--scrub-interval", "10m"


class SoakFaults(Faults):
    def kill(self):
        return self._down("kill", self.chance.sample(self.cluster.nodes[NEVER_KILLED:], self.chance.randint(1, 2)), signal.SIGKILL)

    @contextmanager
    def rot(self):
        """Flips bits at one node. Its scrub ends the fault, so that the damage of several nodes does not add up."""
        victim = self.chance.choice(self.cluster.nodes)
        before = victim.status()["damage"]
        for place in "database", "file", "file", "file", "tree", "cache":
            # The node may have no such file, have only just created it, or remove it meanwhile.
            with suppress(IndexError, ValueError, FileNotFoundError):
                file = self.chance.choice([file for file in victim.data.glob(PLACES[place]) if place != "tree" or tree_bits(file)])
                flip(file, self.chance.choice(tree_bits(file)) if place == "tree" else random_bit(file))
        yield [victim]
        victim.command("data", "scrub")
        self.acted["rot"] += victim.status()["damage"] != before


def measure(nodes):
    found = {f"disk of {node}, MiB": size(node) >> 20 for node in nodes}
    for node in nodes[:NEVER_KILLED]:
        process = Path(f"/proc/{node.process.pid}")
        found[f"memory of {node}, MiB"] = int(re.search(r"RssAnon:\s*(\d+)", (process / "status").read_text())[1]) >> 10
        found[f"open files of {node}"] = len(list((process / "fd").iterdir()))
    return found


def endure(cluster, faults, seconds):
    """Applies one fault after the other. Returns what it has measured after each."""
    samples, end, kinds = [], now() + seconds, []
    while now() < end:
        kinds = kinds or faults.chance.sample(KINDS, len(KINDS))
        with getattr(faults, kind := kinds.pop())() as victims:
            print(f"{now():.0f} s: {kind} of nodes {[node.number for node in victims]}")
            time.sleep(faults.chance.choice(DURATIONS))
        wait_until("all nodes vote again", cluster.is_whole, pause=1)
        time.sleep(REST)
        samples.append(measure(cluster.nodes))
        print(f"{now():.0f} s: {list(samples[-1].values())}, recent log: {cluster.nodes[0].status()['history']['tail_bytes'] >> 10} KiB")
    return samples


def growth(samples):
    """Prints the median of each quarter, and yields what has not stayed level."""
    quarters = [samples[len(samples) * number // 4 : len(samples) * (number + 1) // 4] for number in range(4)]
    for name in samples[0]:
        medians = [statistics.median_high(sample[name] for sample in quarter) for quarter in quarters]
        print(f"{name}: {medians}")
        if medians[3] > MAX_GROWTH * medians[1]:
            yield f"{name}: grew from {medians[1]} to {medians[3]}"


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("--seconds", type=int, default=7200)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the faults, not of their timing")
    options, network = parser.parse_args(), Network()
    print(f"seed {options.seed}")
    cluster = Cluster(network.add_hosts(5), options.binary, has_fake_clocks=True)
    for node in cluster.nodes:
        node.flags += FLAGS
    with cluster:
        cluster.set_code("2+2")
        faults = SoakFaults(cluster, network, None, random.Random(options.seed))
        with Visitors(cluster) as visitors:
            samples = endure(cluster, faults, options.seconds)
        print(f"faults that had an effect: {dict(faults.acted)}")
        problems = [*growth(samples), *(f"the fault '{kind}' never had an effect" for kind in KINDS if not faults.acted[kind])]
        problems += visitors.final_check()
        cluster.await_repair()
        expect(all(any(shard for _, shard in node.pieces()) for node in cluster.nodes), "a node has no shards")
        expect(not problems, "\n".join(problems))


if __name__ == "__main__":
    main()
