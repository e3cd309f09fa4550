"""Undoes the mistakes of real clients with the trash, and measures what it costs.

    tests/s3/run trash.py mistakes    five mistakes are undone with one node down, with copies and with 4+2
    tests/s3/run trash.py full        the deletion of everything is undone on a network that was 80% full
    tests/s3/run trash.py churn       clients overwrite ten times the network's space
    tests/s3/run trash.py backups     ten backups during constant compaction, with 2+1 and the trash off
    tests/s3/run trash.py rates       small overwrites and deletes, beside a network without a trash
"""

import argparse
import hashlib
import io
import itertools
import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime, timezone
from pathlib import Path
from statistics import median

from harness import expect, now, wait_until
from load import BUCKET, each, fill
from nodes import FOLDER, KEY, MIB, SECRET, Node, send

ROOT = {"authorization": f"Bearer {KEY}:{SECRET}"}
# The number of nodes, their settings, and how many bytes they store for each byte of a large file.
LAYOUTS = {"copies": (4, ["copies=3"], 3), "4+2": (6, ["code=4+2"], 1.5)}
METADATA = {"ContentType": "image/x-test", "CacheControl": "max-age=5", "Metadata": {"by": "ann"}, "Tagging": "a=b"}


@contextmanager
def network(count, space, *settings):
    """Nodes that each have `space` bytes, with the bucket `BUCKET`."""
    flags = "--space", str(space)
    nodes = [Node(*flags)]
    nodes += [Node("--join", nodes[0].ask("POST", "/-/invitations")["invitation"], *flags) for _ in range(count - 1)]
    for node in nodes:
        wait_until("all nodes vote", lambda: len((node.status()["epoch"] or {}).get("voters", [])) == count, 120, 0.5)
    nodes[0].s3.create_bucket(Bucket=BUCKET)
    nodes[0].output("data", "settings", *settings)
    wait_until("the settings have spread", lambda: len({node.output("data", "settings") for node in nodes}) == 1, pause=0.5)
    yield nodes
    for node in nodes:
        if node.process:
            node.destroy()


def placements(nodes, name):
    return [node.ask("GET", "/-/placement")[name] for node in nodes]


def keys_of(node):
    pages = node.s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
    return [entry["Key"] for page in pages for entry in page.get("Contents", [])]


def upload(node, key, content):
    """Uploads a file with metadata, and in parts if it is large."""
    node.s3.upload_fileobj(io.BytesIO(content), BUCKET, key, dict(METADATA))


def state(node, blobs=()):
    """The bytes and the metadata of all objects, and of these loose blobs."""
    files = {}
    for key in keys_of(node):
        got = node.s3.get_object(Bucket=BUCKET, Key=key, ChecksumMode="ENABLED")
        digest = hashlib.sha256(got.pop("Body").read()).hexdigest()
        del got["ResponseMetadata"], got["LastModified"]
        files[key] = digest, got, node.s3.get_object_tagging(Bucket=BUCKET, Key=key)["TagSet"]
    for blob in blobs:
        got = send("GET", f"{node.url}/blobs/{blob}", headers=ROOT)
        headers = [got.headers[name] for name in ("content-type", "content-disposition", "etag", "repr-digest")]
        files[blob] = got.status, hashlib.sha256(got.data).hexdigest(), headers
    return files


def undo(what, nodes, mistake, *flags, blobs=()):
    """Makes a mistake, and undoes it with one command."""
    before = state(nodes[2], blobs)
    since = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    mistake()
    removed = nodes[1].ask("GET", f"/-/trash?since={since}")["files"]
    expect(removed and all(file["complete"] for file in removed), f"{what}: the trash has {removed}")
    began = now()
    nodes[1].output("trash", "restore", "--all", "--since", since, *flags)
    seconds = now() - began
    after = state(nodes[2], blobs)
    expect(after == before, f"{what}: {[(key, before[key], after.get(key)) for key in before if before[key] != after.get(key)]}")
    print(f"{what}: {len(removed)} files with {sum(file['size'] for file in removed) / MIB:.0f} MiB are back after {seconds:.1f} s")


def expire_everything(node):
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": datetime(2020, 1, 1)}}
    node.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
    wait_until("all objects have expired", lambda: not keys_of(node), 300, 1)
    report = node.ask("POST", "/-/trash/restore", {"path": BUCKET, "dry_run": True})
    expect(all("lifecycle rule" in file["warnings"][0] for file in report["files"]), report)
    node.s3.delete_bucket_lifecycle(Bucket=BUCKET)


def mistakes():
    space, empty = 512 * MIB, FOLDER / "empty"
    empty.mkdir()
    for name, (count, settings, overhead) in LAYOUTS.items():
        with network(count, space, *settings) as nodes:
            node = nodes[0]
            bulk = [f"bulk/{number}" for number in range(round(0.05 * count * space / overhead / MIB))]
            sizes = {"empty": 0, "a b/ü": 1000, "medium": 100_000, "parts": 17 * MIB} | dict.fromkeys(bulk, MIB)
            for key, size in sizes.items():
                upload(node, key, os.urandom(size))
            upload(node, "text", os.urandom(MIB).hex().encode())
            posts = [send("POST", f"{node.url}/blobs?name=a.bin", os.urandom(size), ROOT | {"accept": "application/json"}) for size in (10, MIB)]
            blobs = [json.loads(answer.data)["id"] for answer in posts]
            wait_until("all copies are made", lambda: not any(placements(nodes, "open")), 120, 1)
            nodes[-1].destroy()
            wait_until("the others go on", lambda: all(node.status()["live_members"] < count for node in nodes[:-1]), pause=1)

            sync = ["aws", "--endpoint-url", node.url, "s3", "sync", "--quiet", "--delete", empty, f"s3://{BUCKET}"]
            undo(f"{name}, overwrite", nodes, lambda: [upload(node, key, os.urandom(MIB)) for key in bulk], "--replace")
            undo(f"{name}, rm -r", nodes, lambda: (node.output("rm", "-r", f"{BUCKET}/"), node.output("rm", *blobs)), blobs=blobs)
            undo(f"{name}, sync --delete", nodes, lambda: subprocess.run(sync, check=True))
            undo(f"{name}, lifecycle rule", nodes, lambda: expire_everything(node))
            undo(f"{name}, bucket rm", nodes, lambda: node.output("bucket", "rm", "-r", BUCKET))


def full():
    space = 128 * MIB
    for name, (count, settings, _) in LAYOUTS.items():
        with network(count, space, *settings) as nodes:
            sizes = itertools.chain([30 * MIB], itertools.cycle([MIB, 3 * MIB, 10_000]))
            for number, size in enumerate(sizes):
                upload(nodes[number % count], f"file/{number}", os.urandom(size))
                if sum(placements(nodes, "kept_bytes")) >= 0.8 * count * space:
                    break
            fullest = max(placements(nodes, "kept_bytes")) / space
            undo(f"{name}, fullest node {fullest:.0%}", nodes, lambda: nodes[0].output("rm", "-r", f"{BUCKET}/"))


def churn():
    space, size, clients = 64 * MIB, 400_000, 4
    for settings in ["copies=3"], ["copies=2", "code=2+1"]:
        with network(3, space, *settings) as nodes, ThreadPoolExecutor(clients) as pool:

            def overwrite(client):
                for number in range(10 * len(nodes) * space // size // clients + 1):
                    nodes[client % 3].s3.put_object(Bucket=BUCKET, Key=f"{client}/{number % 10}", Body=os.urandom(size))

            runs, shares = [pool.submit(overwrite, client) for client in range(clients)], []
            while not all(run.done() for run in runs):
                time.sleep(0.25)
                shares.append(max(placements(nodes, "trash_bytes")) / space)
            for run in runs:
                run.result()
            wait_until("the trash is within its share", lambda: max(placements(nodes, "trash_bytes")) <= space / 10, 5)
            print(f"{settings}: no upload failed; the trash took {median(shares):.1%} of the space, and at most {max(shares):.1%}")


def backups():
    with network(3, 2048 * MIB, "copies=2", "code=2+1", "trash=off") as nodes, ThreadPoolExecutor(1) as pool:
        is_done = threading.Event()

        def write(number):
            nodes[1].s3.put_object(Bucket=BUCKET, Key=str(number), Body=os.urandom(1_000_000))

        def compact():
            for number in itertools.count():
                write(60 + number)
                nodes[1].s3.delete_object(Bucket=BUCKET, Key=str(number))
                if is_done.is_set():
                    return number

        for number in range(60):
            write(number)
        compaction = pool.submit(compact)
        try:
            for run in range(10):
                backup, files = FOLDER / f"backup-{run}", FOLDER / f"files-{run}"
                nodes[run % 3].output("backup", backup)
                subprocess.run([Node.binary, "backup", "get", backup, f"{BUCKET}/", "-o", files], check=True, capture_output=True)
                sizes = [file.stat().st_size for file in files.rglob("*") if file.is_file()]
                expect(len(sizes) in (60, 61) and set(sizes) == {1_000_000}, f"backup {run} has {sizes}")
        finally:
            is_done.set()
        print(f"10 of 10 backups are complete, while {compaction.result()} files were replaced")


def processor_time(nodes):
    """In clock ticks."""
    return sum(sum(map(int, Path(f"/proc/{node.process.pid}/stat").read_text().split()[13:15])) for node in nodes)


def rates():
    keys = [f"small/{number:07}" for number in range(3000)]
    # The trash reaches its share in the second round, so that entries also have to be removed.
    with network(3, 400 * MIB, "trash=7d") as with_trash, network(3, 400 * MIB, "trash=off") as without:
        ratios = {"PUT": [], "DELETE": []}
        for turn in range(7):
            costs = {}
            for nodes in (with_trash, without)[:: (-1) ** turn]:
                fill(nodes[0].authority, "small", len(keys), 4096)
                for method in ratios:
                    began, ticks = now(), processor_time(nodes)
                    each(nodes[0], method, keys, lambda key: os.urandom(4096) if method == "PUT" else None)
                    costs[method, nodes is with_trash] = now() - began, processor_time(nodes) - ticks
            for method, found in ratios.items():
                found.append([off / on for off, on in zip(costs[method, False], costs[method, True])])
        for method, found in ratios.items():
            by_clock, by_processor = zip(*found)
            print(f"{method}: {median(by_clock):.2f} of the rate without a trash ({min(by_clock):.2f} to {max(by_clock):.2f}),", end=" ")
            print(f"and {median(by_processor):.2f} by the nodes' processor time")


def main():
    parts = {part.__name__: part for part in (mistakes, full, churn, backups, rates)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="+", choices=parts)
    parser.add_argument("--binary", default=os.environ["TARGET"] + "/daily/gossip-cdn", help="[default: %(default)s]")
    options = parser.parse_args()
    Node.binary = options.binary
    for name in options.parts:
        parts[name]()


if __name__ == "__main__":
    main()
