"""Compares builds of the node on folders with many records, in three alternating rounds.

`start` measures the time from a start after `kill -9` to the first read. `create` and `cycle` measure the bytes that a
node writes to create an object of 100 bytes, or to create and delete one.

Fill a folder for each build first: `million.py --fill-only --binary BINARY --folder FOLDER`.
"""

import argparse
import re
import signal
import statistics
import time
from pathlib import Path

from churn import CHURNED, cycle
from cluster import Member, wait_until
from million import timed, upload
from network import Network

ROUNDS = 3
# Enough for several checkpoints.
OBJECTS = 40_000


def serve(node):
    node.start("--log", "warn")
    wait_until("the node serves", lambda: node.client().s3("GET", f"objects/{500:07}").status == 200, pause=0.02)


def new_numbers(count):
    first = time.time_ns() // 1000
    return range(first, first + count)


def start(node):
    """seconds until the first read"""
    # The journal should have something to replay.
    upload(node, new_numbers(3000))
    node.stop(signal.SIGKILL)
    return timed(lambda: serve(node))[1]


def written(node, load):
    total = lambda: int(re.search(r"wchar: (\d+)", Path(f"/proc/{node.process.pid}/io").read_text())[1])
    load(node, new_numbers(OBJECTS // 5))
    before = total()
    load(node, new_numbers(OBJECTS))
    return (total() - before) / OBJECTS


def create(node):
    """bytes for a create"""
    return written(node, upload)


def create_and_delete(node):
    """bytes for a create and a delete"""
    node.client().s3("PUT", bucket=CHURNED)
    return written(node, cycle)


def main():
    measures = {"start": start, "create": create, "cycle": create_and_delete}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("measure", choices=measures)
    parser.add_argument("--build", nargs=2, action="append", required=True, metavar=("BINARY", "FOLDER"), type=Path)
    options = parser.parse_args()
    measure, hosts = measures[options.measure], Network().add_hosts(len(options.build))
    results = {Member(0, host, str(binary.absolute()), folder): [] for host, (binary, folder) in zip(hosts, options.build)}
    for node, figures in [*results.items()] * ROUNDS:
        serve(node)
        figures.append(measure(node))
        print(f"{node.binary}, {node.status()['records']} records: {figures[-1]:.2f} {measure.__doc__}")
        node.stop(signal.SIGTERM)
    for node, figures in results.items():
        print(f"{node.binary}: the median is {statistics.median(figures):.2f} {measure.__doc__}")


if __name__ == "__main__":
    main()
