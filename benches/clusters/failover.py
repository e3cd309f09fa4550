"""Measures how soon writes resume after one of three nodes is killed. The goal is 3 s.

A client writes at each node. The time runs from the kill until both survivors have acknowledged a
write that began after it. When only the process dies, its host refuses connections; when the host
dies too, packets go unanswered. A missed goal is only a figure.
"""

import itertools
import random
import threading
import time
import uuid
from statistics import median

from cluster import Cluster, argument_parser, wait_until
from harness import now
from network import CUT, Network


def write(node, successes):
    """Notes when each successful write began and ended."""
    client = node.client()
    while True:
        begun = now()
        if client.s3("PUT", f"node{node.number}", uuid.uuid4().bytes * 64).status == 200:
            successes.append((begun, now()))
        time.sleep(0.05)


def time_to_write(nodes, successes, since):
    def first(node):
        return next((ended for begun, ended in successes[node] if begun > since), None)

    wait_until("writes resume", lambda: all(map(first, nodes)))
    return max(map(first, nodes)) - since


def measure(cluster, network, successes, is_leader, host_dies):
    wait_until("all nodes vote", cluster.is_whole)
    time_to_write(cluster.nodes, successes, now())
    time.sleep(random.uniform(2, 3))
    leader = wait_until("a node leads", cluster.leader)
    victim = (
        leader
        if is_leader
        else random.choice([node for node in cluster.nodes if node is not leader])
    )
    survivors = [node for node in cluster.nodes if node is not victim]
    heal = network.impair([(victim.host, node.host) for node in survivors if host_dies], CUT)
    victim.stop()
    seconds = time_to_write(survivors, successes, now())
    heal()
    victim.start()
    return seconds


def main():
    parser = argument_parser(__doc__, "release")
    parser.add_argument("--kills", type=int, default=10, help="of each of the four kinds")
    arguments = parser.parse_args()
    network = Network()
    with Cluster(network.add_hosts(3), arguments.binary) as cluster:
        successes = {node: [] for node in cluster.nodes}
        for node in cluster.nodes:
            threading.Thread(target=write, args=(node, successes[node]), daemon=True).start()
        for is_leader, host_dies in itertools.product([True, False], [False, True]):
            times = [
                measure(cluster, network, successes, is_leader, host_dies)
                for _ in range(arguments.kills)
            ]
            who = (
                f"the {'host' if host_dies else 'process'} "
                f"of {'the leader' if is_leader else 'another node'}"
            )
            print(f"{who} dies: median {median(times):.2f} s, longest {max(times):.2f} s")


if __name__ == "__main__":
    main()
