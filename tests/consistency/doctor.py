"""Fills a real file system and makes a real disk hang, asks `doctor`, and follows its advice.

In each state, `doctor` must name the cause and the remedy and exit with 1, both at the sick node and at
a healthy one. After the remedy it must exit with 0 at every node, and no longer mention that cause. Needs `strace`,
which makes the disk hang. The other states are in tests/swarm/tests/scenarios/doctor.rs.
"""

import json
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from cluster import Cluster, argument_parser, wait_until
from harness import Failure, expect, now
from network import Network

MIB = 1 << 20
# Seconds that `doctor` may need to notice a state, or its end.
LIMIT = 90
STATES = {}


def state(small_disk=False):
    """Registers a state of three nodes. With `small_disk`, the last one has a disk of 64 MiB."""
    return lambda play: STATES.setdefault(play.__name__, (play, small_disk))


class Operator:
    def __init__(self, cluster):
        self.cluster, self.causes, self.rows = cluster, set(), []

    def _await_report(self, node, code, is_right):
        deadline = now() + LIMIT
        while True:
            ended = node.command("doctor", "--json")
            findings = [finding for finding in json.loads(ended.stdout)["checks"] if finding["verdict"] != "fine"]
            if ended.returncode == code and (result := is_right(findings)):
                return result
            report = "".join(f"\n    {'  '.join(filter(None, finding.values()))}" for finding in findings)
            expect(now() < deadline, f"doctor at node {node.number} should exit with {code}, and exits with {ended.returncode}:{report}")
            time.sleep(1)

    def hears(self, node, cause, advice):
        """Waits until one finding has both texts, and `doctor` exits with 1."""

        def matching(findings):
            return [finding for finding in findings if cause in finding["detail"] and advice in (finding["remedy"] or "")]

        finding, *_ = self._await_report(node, 1, matching)
        self.causes.add(cause)
        self.rows.append(f"  node {node.number} exits with 1: {finding['detail']}\n    -> {finding['remedy']}")

    def sees_all_cured(self):
        for node in self.cluster.running():
            self._await_report(node, 0, lambda findings: not any(map(self._is_left, findings)))

    def _is_left(self, finding):
        return finding["check"] in ("data", "ready") or any(cause in finding["detail"] for cause in self.causes)


def put(node, key, content):
    wait_until(f"{key} is uploaded", lambda: node.client().s3("PUT", key, content).status == 200)


@contextmanager
def hanging_syncs(node):
    calls = "fsync,fdatasync"
    flags = f"--attach={node.process.pid}", f"--trace={calls}", f"--inject={calls}:delay_enter=600s", "--output=/dev/null"
    with subprocess.Popen(["strace", "--follow-forks", *flags], stderr=subprocess.PIPE) as strace:
        try:
            expect(b"attached" in strace.stderr.readline(), "strace cannot attach to the node")
            yield
        finally:
            strace.kill()


@state(small_disk=True)
def disk_filled_by_small_files(operator, healthy, _, sick):
    client, count = sick.client(), 0
    while client.s3("PUT", f"key{count}", random.randbytes(60_000)).status != 507:
        count += 1
    operator.hears(sick, "uploads are refused", "delete")
    operator.hears(healthy, f"no room for copies: http://{sick.authority}", "delete")
    for number in range(count):
        wait_until("a file is deleted", lambda: client.s3("DELETE", f"key{number}").status == 204)
    put(sick, "large", random.randbytes(8 * MIB))


@state()
def disk_hangs(operator, healthy, _, sick):
    with hanging_syncs(sick):
        put(healthy, "missed", b"while the disk hung")
        operator.hears(sick, "has not responded", "check the node's disks")
        operator.hears(healthy, "disk hangs", f"doctor --node http://{sick.authority}")


def run(name, network, binary):
    play, has_small_disk = STATES[name]
    cluster, began = Cluster(network.add_hosts(3), binary), now()
    operator = Operator(cluster)
    if has_small_disk:
        cluster.nodes[-1].use_small_disk(64)
    try:
        with cluster:
            play(operator, *cluster.nodes)
            operator.sees_all_cured()
        failure = None
    except Failure as error:
        failure = error
    outcome = f"  FAILED: {failure}" if failure else f"  cured, {now() - began:.0f} s after the start"
    print("\n".join([name.replace("_", " "), *operator.rows, outcome]))
    return not failure


def main():
    parser = argument_parser(__doc__, "debug")
    parser.add_argument("states", nargs="*", metavar="STATE", help=f"any of: {', '.join(STATES)} (default: all)")
    options, network = parser.parse_args(), Network()
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda name: run(name, network, options.binary), options.states or STATES))
    expect(all(results), f"{results.count(False)} of {len(results)} states have failed")
    print(f"all {len(results)} states were diagnosed and cured")


if __name__ == "__main__":
    main()
