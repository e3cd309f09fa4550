"""Writes and deletes in a bucket with versions, while the nodes are killed in turn and the receiver of events is down.

`tests/s3/run events.py --binary target/daily/gossip-cdn` takes a quarter of an hour.
"""

import argparse
import itertools
import random
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Connection, expect, now, wait_until
from nodes import KEY, SECRET, Node, network
from receiver import Receiver

WRITERS = 16
HEADERS = {"authorization": f"Bearer {KEY}:{SECRET}", "x-amz-user-agent": "test"}


def write(nodes, bucket, count, seconds=0):
    """Makes `count` acknowledged writes in no less than `seconds`. Returns their number for each second."""

    def writer(_):
        connections = [Connection(node.authority, 30) for node in nodes]
        for number in range(count // WRITERS):
            time.sleep(max(0, began + seconds * number * WRITERS / count - now()))
            method, body = random.choice([("PUT", random.randbytes(100))] * 3 + [("DELETE", None)])
            while random.choice(connections).send(method, f"/{bucket}/{random.randrange(500)}", body, HEADERS).status not in (200, 204):
                time.sleep(0.01)

    began = now()
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(writer, range(WRITERS)))
    return count / (now() - began)


def drain(node):
    wait_until("the queue is empty", lambda: not node.ask("GET", "/-/webhooks")["webhooks"][0]["waiting"], 900, 0.5)


def compare_rates(nodes, receiver):
    rounds = []
    for _ in range(3):
        without, while_up = write(nodes, "silent", 16000), write(nodes, "rates", 16000)
        drain(nodes[0])
        receiver.is_down = True
        while_down = write(nodes, "rates", 16000)
        receiver.is_down = False
        drain(nodes[0])
        rounds.append((while_down, while_down / while_up, while_down / without))
    print("receiver down: %.0f writes a second, %.2f of the rate with it up, %.2f of that without events" % (*map(statistics.median, zip(*rounds)),))


def check(s3, receiver):
    written = set()
    for page in s3.get_paginator("list_object_versions").paginate(Bucket="events"):
        for kind, name in ("Versions", "ObjectCreated:Put"), ("DeleteMarkers", "ObjectRemoved:DeleteMarkerCreated"):
            written |= {(found["Key"], name, found["VersionId"]) for found in page.get(kind, [])}
    events, latest = receiver.first_deliveries(), {}
    expect({event[:3] for event in events} == written, f"{len(written)} writes differ from their {len(events)} events")
    for key, _, version, sequencer in events:
        # The id of a version is the stamp of its write.
        expect(all(old < new for old, new in zip(latest.get(key, ()), (version, sequencer))), f"the events of {key} are out of order")
        latest[key] = version, sequencer
    return f"all {len(written)} versions and markers have their events, in order; {len(receiver.requests) - len(events)} came twice"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", default=Node.binary)
    parser.add_argument("--only", choices=["rates", "kills"])
    options = parser.parse_args()
    Node.binary = options.binary
    nodes = network()
    wait_until("all nodes vote", lambda: len(nodes[0].status()["epoch"]["voters"]) == 3)
    s3, receiver = nodes[0].s3, Receiver(nodes[0], "test")
    for bucket in "silent", "rates", "events":
        s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        if bucket != "silent":
            receiver.subscribe(s3, bucket)
    if options.only != "kills":
        compare_rates(nodes, receiver)
    if options.only == "rates":
        return
    receiver.requests.clear()
    for delay, is_down in (60, True), (360, False):
        threading.Timer(delay, setattr, (receiver, "is_down", is_down)).start()
    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write, nodes, "events", 100_000, 450)
        for kills, node in enumerate(itertools.takewhile(lambda _: not writing.done(), itertools.cycle(nodes)), 1):
            time.sleep(8)
            node.stop()
            # After the longer pause, another node has taken over the deliveries.
            time.sleep(random.choice([1, 12]))
            node.start()
            wait_until("it is back", lambda: node.request("GET", "/readyz?strong", check=False).status == 200, 300, 0.1)
        writing.result()
    for node in nodes:
        drain(node)
    print(f"{kills} kills: {check(s3, receiver)}")


if __name__ == "__main__":
    main()
