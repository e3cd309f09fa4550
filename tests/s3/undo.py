"""Measures `bucket restore`, expiry and listings at full size, on three nodes of an optimised binary. Needs wrk and faketime.

    tests/s3/run undo.py restore    100,000 objects are overwritten or deleted, and put back
    tests/s3/run undo.py expiry     1,000 of 1,000,000 objects are due
    tests/s3/run undo.py listing    a listing before and after each key gets 100 earlier versions
"""

import argparse
import hashlib
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from statistics import median

from botocore.exceptions import ClientError
from harness import wait_until
from load import BUCKET, each, presigned, rate, start_wrk
from nodes import FOLDER, Node, ahead_by, client, network


def stored(node):
    return node.status()["block_bytes"]


def is_refused(call, **arguments):
    try:
        return not call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"] == "AccessDenied"


def restore(a, b, c):
    a.ask("PATCH", f"/-/buckets/{BUCKET}?keep_versions=30d")
    keys, content = [f"files/{number:06}" for number in range(100_000)], lambda key: hashlib.sha256(key.encode()).digest() * 4
    each(a, "PUT", keys, content)
    time.sleep(0.1)
    then, thief = datetime.now(timezone.utc).isoformat(), client(b.url, *b.issue(f"read,write,delete:{BUCKET}"))
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda key: thief.put_object(Bucket=BUCKET, Key=key, Body=key), keys[:10_000]))
    for first in range(10_000, len(keys), 1000):
        assert "Errors" not in thief.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key in keys[first : first + 1000]]})
    version = thief.list_object_versions(Bucket=BUCKET, MaxKeys=2)["Versions"][1]
    assert is_refused(thief.delete_object, Bucket=BUCKET, Key=version["Key"], VersionId=version["VersionId"])
    wait_until("all nodes store the same", lambda: stored(a) == stored(b) == stored(c))
    before, began = stored(a), time.monotonic()
    environment = os.environ | {"GOSSIP_CDN_KEY": ":".join(c.admin_key()), "GOSSIP_CDN_NODE": c.url}
    subprocess.run([Node.binary, "bucket", "restore", f"{BUCKET}/files", "--at", then], env=environment, check=True)
    print(f"{time.monotonic() - began:.1f} s; new bytes of blocks: {[stored(node) - before for node in (a, b, c)]}", flush=True)
    assert each(b, "GET", keys) == {key: content(key) for key in keys}
    print("all objects have their bytes again")


def expiry(*nodes):
    def rule(prefix, days):
        return {"ID": f"{days} days", "Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": days}}

    def total(name):
        return [node.metric(name) for node in nodes]

    a, due = nodes[0], [f"due/{number}" for number in range(1000)]
    a.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule("", 30), rule("due/", 1)]})
    for first in range(0, 999_000, 111_000):
        each(a, "PUT", [f"kept/{number}" for number in range(first, first + 111_000)], lambda key: b"same")
    each(a, "PUT", due, lambda key: os.urandom(100_000))
    examined = None
    while examined != (examined := total("expiry_reads_total")):
        time.sleep(5)
    print("examined while they were written:", examined, "bytes:", [stored(node) for node in nodes], flush=True)
    for node in nodes:
        node.kill()
    for node in nodes:
        node.environment |= ahead_by(3)
        node.start()
    began = time.monotonic()
    # Deletes may time out while the nodes start. The job repeats them after a minute, so the wait must be longer than that.
    wait_until("the expired objects are removed", lambda: all(stored(node) < 100_000 for node in nodes), seconds=120)
    print(f"three days later, the room is back on every node {time.monotonic() - began:.1f} s after the start")
    print("objects left:", a.ask("GET", f"/-/buckets/{BUCKET}?limit=1")["bucket"]["usage"]["objects"])
    print("expired:", total("expired_total"), "examined:", total("expiry_reads_total"))


def listing(a, *_):
    def lists_a_second():
        (FOLDER / "paths").write_text(presigned(a.authority, "GET", "", "&list-type=2"))
        return median(rate([start_wrk(a.authority, 1, 8, 2, "get.lua", FOLDER / "paths")]) for _ in range(5))

    a.ask("PATCH", f"/-/buckets/{BUCKET}?keep_versions=forever")
    keys, rates = [f"{number:03}" for number in range(300)], []
    for rounds in 1, 100:
        each(a, "PUT", keys * rounds, lambda key: b"same")
        time.sleep(15)
        rates.append(lists_a_second())
    print(f"lists a second: {rates[0]:.0f} without and {rates[1]:.0f} with earlier versions")


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
parser.add_argument("what", choices=["restore", "expiry", "listing"])
parser.add_argument("--binary", default=os.environ["TARGET"] + "/daily/gossip-cdn")
options = parser.parse_args()
Node.binary = options.binary
wait_until("all nodes vote", lambda: len(network()[0].status()["epoch"]["voters"]) == 3)
network()[0].s3.create_bucket(Bucket=BUCKET)
globals()[options.what](*network())
