"""Measures what a policy of 20 statements costs small requests, beside a key with only `--may`.

Needs wrk and `cargo build-daily`. The goal is 0.95 of that key's rate. A missed goal is only a figure; a failed request
is an error.
"""

import argparse
import os
from statistics import median

from load import BUCKET, CONNECTIONS, fill, presigned, rate, start_wrk
from nodes import FOLDER, KEY, SECRET, Node
from test_policies import document, statement
from test_temporary_keys import assume

SECONDS, FILES = 2, 1000


def statements(**more):
    """Each of the first 19 is about the bucket and the action, so none can be skipped. Only the last one applies."""
    outside = {"Condition": {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}}
    others = [statement(("Allow", "Deny")[number % 2], "GetObject PutObject", f"{BUCKET}/team-{number}/*", **more) for number in range(18)]
    return [*others, statement("Deny", "*", f"{BUCKET}/*", **outside, **more), statement("Allow", "GetObject PutObject", f"{BUCKET}/*", **more)]


def downloads(server, key, _):
    """GET of 1 KiB"""
    (FOLDER / "paths").write_text("\n".join(presigned(server, "GET", f"get/{number:07}", credentials=key) for number in range(FILES)))
    return rate([start_wrk(server, 1, CONNECTIONS, SECONDS, "get.lua", FOLDER / "paths")])


def uploads(server, key, run):
    """PUT of 1 KiB"""
    paths = (presigned(server, "PUT", f"put/{run}-{number}", credentials=key) for number in range(SECONDS * 15_000))
    (FOLDER / "paths0").write_text("\n".join(paths))
    return rate([start_wrk(server, 1, CONNECTIONS, SECONDS, "put.lua", "1024", run, FOLDER / "paths")])


def compare(node, load, senders, turns):
    """Each sender has a key, and perhaps a policy for the bucket. The first is the baseline."""
    rates = {name: [] for name in senders}
    for turn in range(turns):
        for name, (key, policy) in list(senders.items())[:: (-1) ** turn]:
            if policy:
                node.s3.put_bucket_policy(Bucket=BUCKET, Policy=policy)
            else:
                node.s3.delete_bucket_policy(Bucket=BUCKET)
            rates[name].append(load(node.authority, key, os.urandom(4).hex()))
    baseline = next(iter(rates.values()))
    for name, measured in rates.items():
        ratios = [one / base for one, base in zip(measured, baseline)]
        print(f"| {load.__doc__} | {name} | {median(measured):,.0f} | {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=os.environ["TARGET"] + "/daily/gossip-cdn", help="[default: %(default)s]")
    parser.add_argument("--turns", type=int, default=7, help="[default: %(default)s]")
    options = parser.parse_args()
    Node.binary = options.binary
    node = Node()
    node.s3.create_bucket(Bucket=BUCKET)
    fill(node.authority, "get", FILES, 1024)
    node.ask("PUT", "/-/policies/long", {"document": document(*statements())})
    short, long = tuple(node.issue(f"read,write:{BUCKET}")), tuple(node.issue(policies=["long"]))
    senders = {
        "A key with `--may`": (short, None),
        "A key with 20 statements": (long, None),
        "20 statements in the bucket": (short, document(*statements(Principal={"AWS": f"arn:aws:iam::000000000000:user/{short[0]}"}))),
        "A temporary key, with 20 statements": (assume(node, long), None),
        "The root key, which no policy binds": ((KEY, SECRET), None),
    }
    print("| Load | Sender | Requests a second | Ratio |\n|---|---|---|---|")
    for load in downloads, uploads:
        compare(node, load, senders, options.turns)


if __name__ == "__main__":
    main()
