"""Asks three nodes with a million objects whether the data is safe, and then loses five files among them.

Every answer of `/-/health` and `/metrics` must take under a second, and so must `doctor` once the files are counted.
Within a minute of `forget`, `doctor` must report the loss and exit with 1. In between, a node misses 5,000 writes,
and its return must pause no write for a second.

One node is filled by ordinary uploads, each with bytes of its own, and its folder is copied for each of the three.
That needs about 5 GB. With --folder the filled folder is kept, so that the next run begins at once.
"""

import itertools
import os
import random
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from bulk import CONNECTIONS, Bulk, rounds
from client import BUCKET
from cluster import Cluster, Member, argument_parser, wait_until
from harness import expect, now
from network import Network
from steady import is_ready

# Seconds that an answer may take, and seconds from `forget` until the operator must know.
ANSWER_LIMIT, LOSS_LIMIT = 1, 60
MISSED_WRITES = 5000
# These objects are large enough to be stored as files.
DOOMED = {f"doomed{number}": random.randbytes(100_000) for number in range(5)}


def upload(node, numbers):
    bulk = Bulk(node)
    for batch in rounds(numbers):
        bulk.exchange(bulk.native("PUT", f"/{BUCKET}/objects/{number:07}", f"{number:100}") for number in batch)
        if batch[0] % 100_000 < CONNECTIONS:
            print(f"{now():.0f} s: {batch[0]} objects")


def fill(node, count):
    """Goes on where an earlier run has stopped."""
    seconds = timed(node.start)[1]
    ticks = sum(map(int, Path(f"/proc/{node.process.pid}/stat").read_text().split()[13:15]))
    print(f"a start with {node.status()['blobs']} blobs takes {seconds:.1f} s, {ticks / os.sysconf('SC_CLK_TCK'):.1f} s of processor")
    if node.status()["blobs"] == 0:
        node.output("bucket", "make", BUCKET)
        node.output("bucket", "consistency", BUCKET, "eventual")
    stored = node.status()["blobs"] - 1
    if stored < count:
        upload(node, range(max(0, stored - CONNECTIONS), count))
    node.stop(signal.SIGTERM)


def timed(action):
    began = now()
    return action(), now() - began


def health(node):
    return node.ask("GET", "/-/health")


def form_network(filled, nodes):
    first, *others = nodes
    for node in nodes:
        shutil.copytree(filled.data, node.data)
    # The copies have the secret that the filled node has generated.
    first.environment |= {"GOSSIP_CDN_SECRET": "", "GOSSIP_CDN_PEERS": ""}
    first.start()
    settings = first.settings_for(*others)
    # `doctor` objects to a node without peers.
    first.stop(signal.SIGTERM)
    first.environment |= settings
    first.start()
    for node in others:
        subprocess.run([node.binary, "restore", "--in-place", "--data", node.data], check=True, capture_output=True, env=node.environment)
        node.environment |= settings
        node.start()
    wait_until("all nodes vote", lambda: all(len((node.status()["epoch"] or {}).get("voters", [])) == 3 for node in nodes))
    for key, content in DOOMED.items():
        expect(first.client().s3("PUT", key, content).status == 200, f"the upload of {key} failed")
    wait_until("the copies are made", lambda: len({node.status()["blocks"] for node in nodes}) == 1)


def watch(node, is_over):
    """Asks like the page and like Prometheus. Returns the longest time that an answer took."""
    times = []
    while not (times and is_over()):
        times += [timed(lambda: node.request("GET", path))[1] for path in ("/-/health", "/metrics")]
    return max(times)


def check_healthy(node, count):
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(timed, lambda: node.output("doctor"))
        slowest = watch(node, first.done)
    print(f"the first doctor waits {first.result()[1]:.1f} s for the count; the slowest answer meanwhile takes {slowest:.2f} s")
    said, seconds = timed(lambda: node.output("doctor"))
    print(f"the next doctor takes {seconds:.2f} s: {said.splitlines()[0]}")
    print(f"the next answer takes {timed(lambda: health(node))[1]:.3f} s")
    for report in first.result()[0], said:
        expect(report.startswith("fine") and f"All {count} files" in report, f"doctor says:\n{report}")
    return max(slowest, seconds)


def write_steadily(node, bucket, is_over):
    """Returns the time of each write."""
    client, times = node.client(), []
    for number in itertools.takewhile(lambda _: not is_over(), itertools.count()):
        answer, seconds = timed(lambda: client.native("PUT", f"/{bucket}/steady/{node.number}-{number}", b"bytes"))
        expect(answer.status < 300, f"{node} has answered a write with {answer.status}")
        times.append(seconds)
        time.sleep(0.05)
    return times


def check_return(others, absent):
    """Returns the time of the slowest write at the others, ordered or plain, while the absent node catches up."""
    others[0].output("bucket", "make", "strong")
    missing = absent.status()["id"]
    absent.stop()
    wait_until("the node is declared dead", lambda: all(node.state_of(missing) == "dead" for node in others))
    bulk = Bulk(others[0])
    for batch in rounds(range(MISSED_WRITES)):
        bulk.exchange(bulk.native("PUT", f"/{BUCKET}/missed/{number}", f"{number:100}") for number in batch)

    has_returned = threading.Event()
    with ThreadPoolExecutor(2 * len(others)) as pool:
        writers = [pool.submit(write_steadily, node, bucket, has_returned.is_set) for node in others for bucket in (BUCKET, "strong")]
        try:
            began = now()
            absent.start()
            wait_until("the node has caught up", lambda: others[0].status()["blobs"] <= absent.status()["blobs"], pause=0.5)
            wait_until("the node is ready", lambda: is_ready(absent))
            seconds = now() - began
            time.sleep(5)
        finally:
            has_returned.set()
    times = [each for writer in writers for each in writer.result()]
    print(f"a node that has missed {MISSED_WRITES} writes catches up in {seconds:.1f} s; the slowest of {len(times)} writes takes {max(times):.2f} s")
    return max(times)


def check_loss(survivors, victim):
    """The survivors lose their block files, so the victim has the only copies when it is destroyed."""
    gone = victim.status()["id"]
    victim.destroy()
    for node in survivors:
        node.stop()
        shutil.rmtree(node.data / "blocks")
        node.start()
    wait_until("the victim is declared dead", lambda: all(node.state_of(gone) == "dead" for node in survivors))
    print(f"forget takes {timed(lambda: survivors[0].output('forget', gone, '--yes'))[1]:.1f} s")
    since = now()
    # A node that has only just started says that it cannot tell yet.
    while (ended := survivors[1].command("doctor")).stdout.startswith("unknown") and now() - since < LOSS_LIMIT:
        time.sleep(1)
    seconds, said = now() - since, ended.stdout.splitlines()[0]
    print(f"{seconds:.1f} s later, doctor at the other node exits with {ended.returncode}: {said}")
    expect(ended.returncode == 1 and "lost" in said, "doctor does not report the loss")
    listed, listing = timed(lambda: survivors[0].output("ls", "--lost"))
    print(f"ls --lost takes {listing:.1f} s")
    expect({row.split(f" {BUCKET}/")[1] for row in listed.splitlines()[1:]} == set(DOOMED), f"ls --lost says:\n{listed}")
    return seconds


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("--count", type=int, default=1_000_000, help="objects")
    parser.add_argument("--folder", type=Path, help="keep the filled node here, or use the one that is here")
    parser.add_argument("--fill-only", action="store_true", help="stop when the folder is filled")
    options, hosts = parser.parse_args(), Network().add_hosts(3)
    cluster = Cluster(hosts, options.binary)
    kept = (options.folder or cluster.folder / "filled").absolute()
    kept.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        # The cluster only cleans up, because its nodes do not begin empty.
        stack.push(cluster)
        filled = Member(0, hosts[0], options.binary, kept)
        fill(filled, options.count)
        if options.fill_only:
            return
        nodes = cluster.nodes
        form_network(filled, nodes)
        answer = check_healthy(nodes[0], options.count + len(DOOMED))
        pause = check_return(nodes[:2], nodes[2])
        loss = check_loss(nodes[:2], nodes[2])
    expect(answer < ANSWER_LIMIT, f"an answer took {answer:.2f} s")
    expect(pause < ANSWER_LIMIT, f"a write took {pause:.2f} s while a node returned")
    expect(loss < LOSS_LIMIT, f"the loss was reported after {loss:.0f} s")


if __name__ == "__main__":
    main()
