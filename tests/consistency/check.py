"""Sends S3 requests to real nodes while faults happen, and checks that the answers are linearizable.

The run fails if no order of the requests explains the answers, if a status is unexpected, if a node ends by itself or
does not recover, if too few requests succeeded, or if a kind of fault never had an effect. It goes on past --seconds
until each kind of fault has happened. For a long run: check.py --seconds 14400 --nodes 5
"""

import random
import time
from collections import Counter
from contextlib import ExitStack

from cluster import Cluster, argument_parser, wait_until
from faults import KINDS, Faults
from harness import Failure, now
from history import DEFINITE, operations
from linearizability import first_violation
from network import Network
from workload import Workload

# A run shows nothing unless each kind of request succeeded this often, and this share of all got a definite answer.
MIN_SUCCESSES, MIN_ANSWERED = 5, 0.25
# Some faults end before the nodes notice them, and others outlast a request's ten seconds.
DURATIONS = 2, 2, 3, 5, 12
# A short fault may have no effect, such as a cut link that carried no packet. It is tried up to so many times.
MAX_TRIES = 3


class Schedule:
    """Applies faults of the given kinds in a random order, and checks after each that the nodes recover."""

    def __init__(self, faults, workload, kinds, seconds):
        self.faults, self.workload, self.chance, self.kinds = faults, workload, faults.chance, kinds
        self.transient = [kind for kind in kinds if kind != "disk"]
        self.end, self.applied = now() + seconds, Counter()

    def run(self):
        while not self.is_over():
            self.apply_transient()
            if "disk" in self.kinds:
                # Only one disk may be lost at a time, and its node keeps a vote for another minute.
                wait_until("the voters are restored", lambda: self.is_over() or self.faults.cluster.is_whole())
                self.apply("disk")
                self.apply_transient()

    def is_over(self):
        has_had_its_turn = lambda kind: self.applied[kind] >= (1 if self.faults.acted[kind] else MAX_TRIES)
        return now() > self.end and all(map(has_had_its_turn, self.kinds))

    def apply_transient(self):
        for kind in self.chance.sample(self.transient, len(self.transient)):
            self.apply(kind)

    def apply(self, kind):
        """In a mixed run, another fault sometimes begins while this one lasts."""
        if self.is_over():
            return
        others = [other for other in self.transient if other != kind]
        together = [kind, self.chance.choice(others)] if others and self.chance.random() < 0.3 else [kind]
        with ExitStack() as active:
            for each in together:
                victims = active.enter_context(getattr(self.faults, each)())
                print(f"{now():9.3f} {each}: nodes {[node.number for node in victims]}")
                time.sleep(self.chance.choice(DURATIONS))
        print(f"{now():9.3f} healed")
        self.applied[kind] += 1
        self.workload.wait_for_writes()
        time.sleep(self.chance.uniform(0, 2))


def violations(folders, destination):
    """Writes the history of each folder that is not linearizable to a file."""
    for folder, requests in sorted(folders.items()):
        if operation := first_violation(operations(requests)):
            file = destination / f"history{folder}.txt"
            file.write_text("".join(f"{request}\n" for request in sorted(requests, key=lambda request: request.begun)))
            yield f"not linearizable, see {file.name}: {operation.description}"


def gaps(requests, kinds, acted):
    """The reasons why the run proves too little."""
    for kind in DEFINITE:
        if sum(request.kind == kind and request.succeeded() for request in requests) < MIN_SUCCESSES:
            yield f"fewer than {MIN_SUCCESSES} requests of the kind '{kind}' succeeded"
    if sum(request.status in DEFINITE[request.kind] for request in requests) < MIN_ANSWERED * len(requests):
        yield f"fewer than {MIN_ANSWERED:.0%} of the requests got a definite answer"
    yield from (f"the fault '{kind}' never had an effect" for kind in kinds if not acted[kind])


def check(cluster, network, arguments):
    workload = Workload(cluster.nodes, arguments.rate)
    faults = Faults(cluster, network, workload, random.Random(arguments.seed))
    problems = []
    try:
        with workload:
            workload.wait_for_writes()
            Schedule(faults, workload, arguments.faults, arguments.seconds).run()
        under_faults = [request for requests in workload.folders.values() for request in requests]
        problems += gaps(under_faults, arguments.faults, faults.acted)
        workload.read_everything()
    except Failure as failure:
        problems.append(str(failure))

    requests = [request for requests in workload.folders.values() for request in requests]
    for kind in DEFINITE:
        print(f"{kind}: {dict(Counter(request.status for request in requests if request.kind == kind).most_common())}")
    print(f"faults that had an effect: {dict(faults.acted)}")
    found = list(violations(workload.folders, cluster.folder))
    print(f"{len(requests)} requests in {len(workload.folders)} histories, of which {len(found)} are not linearizable")
    problems += found + [f"unexpected status: {request}" for request in requests if request.is_unexpected()]
    if problems:
        raise Failure("\n".join(problems))


def main():
    parser = argument_parser(__doc__, "debug")
    parser.add_argument("--nodes", type=int, choices=[3, 5], default=3)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--faults", nargs="+", choices=KINDS, default=KINDS, help="default: all of them, mixed")
    parser.add_argument("--rate", type=int, default=100, help="most requests a second, of all clients together")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the faults, not of their timing")
    arguments = parser.parse_args()
    print(f"{arguments.nodes} nodes, seed {arguments.seed}")
    network = Network()
    with Cluster(network.add_hosts(arguments.nodes), arguments.binary, "clock" in arguments.faults) as cluster:
        check(cluster, network, arguments)


if __name__ == "__main__":
    main()
