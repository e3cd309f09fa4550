"""Destroys a node with its disk while clients upload to it, and checks what the other two nodes still have.

Every acknowledged object must be there. After an upload without an answer, its key must have the old or the new object,
whole. Each round has a new network of three nodes. The rounds take turns in the size of the objects and in the delay.
"""

import itertools
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from cluster import Cluster, argument_parser
from harness import Failure, now
from history import CHANGED_NOTHING
from network import Network

MIB = 1 << 20
NOISE = random.randbytes(10 * MIB)
# Seconds between the nodes, in each direction.
DELAYS = 0, 0.05
# An object counts as lost if the survivors cannot serve it for so many seconds after the loss of the disk.
READ_SECONDS = 60


class Load(NamedTuple):
    name: str
    part_size: int
    parts: int
    clients: int
    # The node dies after the first client has had between one and so many uploads acknowledged.
    most_uploads: int

    def part(self, key, version, number):
        """No two parts are equal, so a node cannot restore one from another."""
        return f"{key} {version} {number}".encode().ljust(32) + NOISE[32 : self.part_size]

    def matches(self, answer, key, version):
        """Whether a GET returned that version, whole. Version `None` is the absence of the key."""
        if version is None or answer.status != 200:
            return version is None and answer.status == 404
        starts = enumerate(range(0, self.parts * self.part_size, self.part_size), 1)
        is_whole = all(answer.body.startswith(self.part(key, version, number), start) for number, start in starts)
        return is_whole and len(answer.body) == self.parts * self.part_size


LOADS = Load("1 KiB", 1024, 1, 8, 10), Load("1 MiB", MIB, 1, 4, 4), Load("100 MiB in parts", 10 * MIB, 10, 1, 1)


class Uploader:
    """Writes one key after the other, each twice, until an upload fails."""

    def __init__(self, node, load, name):
        self.client, self.load, self.name = node.client(timeout=120), load, name
        # For each key, the acknowledged version, and after it the version that got no answer.
        self.versions = {}
        self.acknowledged = 0

    def run(self, before_step):
        """Calls `before_step` when an upload begins, and before its last request. Returns the status of the failure."""
        for number in itertools.count():
            key, version = f"{self.name}/{number // 2}", number % 2
            allowed = self.versions.setdefault(key, [None])
            before_step("start")
            answer, was_last = self._upload(key, version, before_step)
            if answer.status != 200:
                allowed += [version] if was_last and answer.status not in CHANGED_NOTHING else []
                return answer.status
            allowed[:] = [version]
            self.acknowledged += 1

    def _upload(self, key, version, before_step):
        """Returns the last answer, and whether it belongs to the request that creates the object."""
        if self.load.parts == 1:
            before_step("commit")
            return self.client.s3("PUT", key, self.load.part(key, version, 1)), True
        answer = self.client.s3("POST", key, query={"uploads": ""})
        if answer.status != 200:
            return answer, False
        upload, parts = {"uploadId": answer.elements("UploadId")[0]}, ""
        for number in range(1, self.load.parts + 1):
            answer = self.client.s3("PUT", key, self.load.part(key, version, number), query=upload | {"partNumber": number})
            if answer.status != 200:
                return answer, False
            parts += f"<Part><PartNumber>{number}</PartNumber><ETag>{answer.headers['etag']}</ETag></Part>"
        before_step("commit")
        answer = self.client.s3("POST", key, f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>", query=upload)
        # A slow completion sends 200 at once, and reports an error in the body.
        return (answer._replace(status=f"200 {answer.elements('Code')}") if answer.elements("Code") else answer), True


class Trigger:
    """Picks the moment of the kill: during an upload, during its last request, or soon after its acknowledgement."""

    def __init__(self, uploader):
        self.uploader, self.is_due = uploader, threading.Event()
        self.step, self.after = random.choice(["start", "commit", "commit"]), random.randint(1, uploader.load.most_uploads)
        self._begun = self._duration = None

    def before_step(self, step):
        if step == "start" and self._begun:
            self._duration = now() - self._begun
        if step == self.step:
            self._begun = now()
            if self.uploader.acknowledged == self.after:
                threading.Timer(random.uniform(0, 1.5 * self._duration), self.is_due.set).start()


def upload_and_destroy(victim, load):
    uploaders = [Uploader(victim, load, f"client{number}") for number in range(load.clients)]
    trigger = Trigger(uploaders[0])
    with ThreadPoolExecutor(load.clients) as pool:
        runs = [pool.submit(uploaders[0].run, trigger.before_step)]
        runs += [pool.submit(uploader.run, lambda step: None) for uploader in uploaders[1:]]
        runs[0].add_done_callback(lambda _: trigger.is_due.set())
        trigger.is_due.wait()
        early = [run for run in runs if run.done()]
        victim.destroy()
    statuses = [run.result() for run in runs]
    if early:
        raise Failure(f"an upload of {load.name} failed before any fault: {statuses}")
    return uploaders


def verify(survivors, load, uploaders):
    """Reads each key at both survivors, and counts the outcomes."""
    deadline = now() + READ_SECONDS

    def read(node, key):
        while (answer := node.client().s3("GET", key)).status not in (200, 404) and now() < deadline:
            time.sleep(0.2)
        return answer

    def outcome(key, allowed):
        answers = [read(node, key) for node in survivors]
        found = [next((at for at, version in enumerate(allowed) if load.matches(answer, key, version)), -1) for answer in answers]
        if -1 in found or found != sorted(found):
            print(f"{key} should have one of the versions {allowed}: {[(answer.status, answer.body[:32]) for answer in answers]}")
            return "LOST OR DAMAGED"
        if len(allowed) == 1:
            return "intact" if allowed[0] is not None else "never created"
        return f"unanswered {'first upload' if allowed[0] is None else 'overwrite'}, {['old', 'new'][found[-1]]} state"

    with ThreadPoolExecutor(8) as pool:
        keys = [item for uploader in uploaders for item in uploader.versions.items()]
        return Counter(pool.map(lambda item: outcome(*item), keys))


def play(network, hosts, binary, load, delay):
    with Cluster(hosts, binary) as cluster:
        heal = network.impair(itertools.combinations(hosts, 2) if delay else [], delay)
        try:
            victim, *survivors = random.sample(cluster.nodes, 3)
            uploaders = upload_and_destroy(victim, load)
            outcomes = verify(survivors, load, uploaders)
        finally:
            heal()
        outcomes["acknowledged uploads"] = sum(uploader.acknowledged for uploader in uploaders)
        if outcomes["LOST OR DAMAGED"]:
            raise Failure(f"objects were lost: {dict(outcomes)}")
        return outcomes


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--parallel", type=int, default=2, help="rounds that run at once")
    arguments = parser.parse_args()
    network, cases = Network(), list(itertools.product(LOADS, DELAYS))
    rounds, totals, lock = iter(range(arguments.rounds)), {case: Counter() for case in cases}, threading.Lock()

    def play_rounds(hosts):
        for number in rounds:
            load, delay = case = cases[number % len(cases)]
            try:
                outcomes = play(network, hosts, arguments.binary, load, delay)
            except Failure as failure:
                print(f"round {number} failed: {failure}")
                outcomes = Counter({"failed rounds": 1})
            print(f"{now():7.1f} round {number}, {load.name}, {delay * 1000:.0f} ms: {dict(outcomes)}")
            with lock:
                totals[case] += outcomes + Counter(rounds=1)

    with ThreadPoolExecutor(arguments.parallel) as pool:
        list(pool.map(play_rounds, [network.add_hosts(3) for _ in range(arguments.parallel)]))
    for (load, delay), outcomes in totals.items():
        print(f"{load.name}, {delay * 1000:.0f} ms: {dict(sorted(outcomes.items()))}")
    if failed := sum(outcomes["failed rounds"] for outcomes in totals.values()):
        raise SystemExit(f"{failed} of {arguments.rounds} rounds failed")


if __name__ == "__main__":
    main()
