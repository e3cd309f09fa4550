"""Flips bits in the data folder of one node, and checks every answer of every node.

The rounds take turns: the node runs meanwhile, was stopped, was killed, or is the source from which another node
catches up. After the random bits, further ones are aimed at each field of a write, wherever the database has it.

No client may get a wrong byte, header, list or absence, and no other node's data may change. A scrub must leave no
damaged file behind. After two bits in one block of its metadata, or one in its journal, the node may refuse to start
or to go on. It then gets those bits back.
"""

import hashlib
import http.server
import itertools
import os
import random
import signal
import threading
import time
import uuid
from collections import Counter

from client import BUCKET
from cluster import Cluster, argument_parser, wait_until
from harness import NO_ANSWER, Connection, Failure, block_size, expect
from network import Network

BITS_PER_ROUND = 10
BLOCK = 4096
# In the database, a file without a tree, and a file with one.
SIZES = 300, 20_000, 100_000, 1_200_000
# The answers of a node that cannot serve a request for the moment.
REFUSALS = 500, 503, NO_ANSWER
SITE = "cached.example"
PAGES = {f"/page{number}.css": random.randbytes(30_000) for number in range(4)}
PLACES = {"database": "store.[rs]*", "journal": "journal", "file": "blocks/*/" + "?" * 64, "tree": "blocks/*/" + "?" * 64, "cache": "cache/**/*.*"}


class Origin(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Cache-Control", "max-age=86400")
        self.send_header("Content-Length", len(PAGES[self.path]))
        self.end_headers()
        self.wfile.write(PAGES[self.path])

    def log_message(self, *_):
        pass


def flip(file, bit, only_if=None):
    """Returns the new value of the byte. With `only_if`, a byte that has another value stays as it is."""
    with open(file, "r+b") as opened:
        for byte in os.pread(opened.fileno(), 1, bit // 8):
            if only_if in (None, byte):
                os.pwrite(opened.fileno(), bytes([byte ^ 1 << bit % 8]), bit // 8)
                return byte ^ 1 << bit % 8


def random_bit(file):
    """A bit before the zeros at the end of a block. Much of the database and of the journal is empty."""
    data = file.read_bytes()
    lengths = [len(data[start : start + BLOCK].rstrip(b"\0")) for start in range(0, len(data), BLOCK)]
    (block,) = random.choices(range(len(lengths)), lengths)
    return block * BLOCK * 8 + random.randrange(lengths[block] * 8)


def tree_bits(file):
    """The bits of the Merkle tree at the end of a block's file."""
    length = file.stat().st_size
    return range(block_size(length) * 8, length * 8)


class Run:
    def __init__(self, cluster):
        self.cluster, self.objects, self.tally = cluster, {}, Counter()
        self.victim, self.latecomer, *self.others = cluster.nodes
        self.numbers = itertools.count()
        # The bits that were flipped in the victim's metadata, each with its file and the byte that it made.
        self.flipped = []

    def write(self, size, key=None):
        """Writes an object through the victim. Returns its key."""
        number = next(self.numbers)
        key, body = key or f"key-{number}-of-the-run", random.randbytes(size)
        headers = {"x-amz-meta-sum": f"sum-{number}-euro", "content-type": f"application/x-type-{number}"}
        wait_until("an object is written", lambda: self.victim.client().s3("PUT", key, body, headers).status == 200)
        self.objects[key] = body, {**headers, "etag": f'"{hashlib.md5(body).hexdigest()}"'}
        return key

    def is_answered(self, answer, is_right, what):
        if answer.status in REFUSALS:
            self.tally["requests refused"] += 1
            self.revive_victim()
            return False
        expect(answer.status == 200 and is_right, f"{what} is wrong: {answer.status} {dict(answer.headers)}")
        self.tally["right answers"] += 1
        return True

    def read_object(self, node, key):
        (body, headers), answer = self.objects[key], node.client().s3("GET", key)
        is_right = answer.body == body and all(answer.headers.get(name) == value for name, value in headers.items())
        return self.is_answered(answer, is_right, f"{key} at {node}")

    def read_list(self, node):
        answer = node.client().s3("GET", query={"list-type": 2})
        listed = list(zip(answer.elements("Key"), map(int, answer.elements("Size"))))
        return self.is_answered(answer, listed == sorted((key, len(body)) for key, (body, _) in self.objects.items()), f"the list at {node}")

    def read_page(self, node, path):
        answer = Connection(node.authority, 30).send("GET", path, headers={"host": SITE})
        return self.is_answered(answer, answer.body == PAGES[path], f"{path} at {node}")

    def check(self):
        """Reads everything at every node that runs."""
        for node in self.cluster.running():
            for key in self.objects:
                wait_until(f"{node} serves {key}", lambda: self.read_object(node, key))
            wait_until(f"{node} lists the bucket", lambda: self.read_list(node))
            for path in PAGES:
                wait_until(f"{node} serves {path}", lambda: self.read_page(node, path))

    def scrub(self):
        """Returns whether a scrub has ended. It may be the first to read a page with two flipped bits."""
        ended = self.victim.command("data", "scrub")
        if ended.returncode:
            expect("storage failed" in ended.stderr, f"the scrub has failed: {ended.stdout}{ended.stderr}")
            self.revive_victim()
        return not ended.returncode

    def settle(self):
        """Waits until the victim has repaired its files, and all nodes have the same records."""
        wait_until("the victim is scrubbed", self.scrub, seconds=900)
        wait_until("the nodes agree", lambda: len({node.status()["root"] for node in self.cluster.nodes}) == 1)
        # If the victim finds a flipped bit while it sends a block, it must break off. The receiver counts that.
        broken_off = self.victim.status()["id"], "short_body"
        for node in self.latecomer, *self.others:
            status = node.status()
            complaints = {(entry["sender"], entry["kind"]) for entry in status["misbehaviour"]} - {broken_off}
            expect(not any(status["damage"].values()) and not complaints, f"the damage has reached {node}: {status}")

    def records(self):
        """The settings of the site and the bucket, and the versions of all objects.

        Each scrub adds a record to the audit trail, so the digest of all records always changes.
        """
        listing = self.victim.ask("GET", f"/-/buckets/{BUCKET}")
        versions = [self.victim.ask("GET", f"/blobs/{entry['id']}/versions") for entry in listing["objects"]]
        return self.victim.output("site", "show", "cached"), self.victim.output("bucket", "show", BUCKET), listing, versions

    def flip(self, file, bit):
        byte = flip(file, bit)
        self.flipped += [(file, bit, byte)] if file.parent == self.victim.data else []

    def start_with_bits_back(self):
        """Undoes the flips that the node has neither corrected nor overwritten."""
        while self.flipped:
            flip(*self.flipped.pop())
        self.victim.start()

    def revive_victim(self):
        """Restarts the victim if its store has failed, and does not come back by itself."""
        for _ in range(10):
            if b"problem:not-ready" not in self.victim.request("GET", "/readyz", check=False).body:
                return
            time.sleep(0.5)
        self.tally["stores failed"] += 1
        self.victim.kill()
        self.start_with_bits_back()

    def flip_at_random(self):
        # Most bits in the journal of a killed node keep it from starting, and would spoil every such round.
        for place in random.choices(list(PLACES), [8, 1, 4, 2, 2], k=BITS_PER_ROUND):
            files = [file for file in self.victim.data.glob(PLACES[place]) if file.read_bytes().strip(b"\0")]
            if place == "tree":
                files = [file for file in files if tree_bits(file)]
            file = random.choice(files or [self.victim.data / "store.redb"])
            self.flip(file, random.choice(tree_bits(file)) if files and place == "tree" else random_bit(file))
            self.tally[f"bits in the {place if files else 'database'}"] += 1

    def flip_in_field(self, field):
        """Flips a bit of that value in each page of the database that has it."""
        file = self.victim.data / "store.redb"
        data, places, start = file.read_bytes(), {}, 0
        while (start := data.find(field, start + 1)) > 0:
            bit = start * 8 + random.randrange(len(field) * 8)
            places[bit // 8 // BLOCK] = file, bit
        expect(places, f"the database does not have {field}")
        for place in places.values():
            self.flip(*place)
        self.tally["aimed bits"] += len(places)

    def restart_victim(self, spoil, how):
        self.count_repairs()
        self.victim.stop(how)
        spoil()
        try:
            self.victim.start()
        except Failure as failure:
            expect(self.victim.process.wait() == 2 and "cannot open the database" in str(failure), failure)
            self.tally["starts refused"] += 1
            self.start_with_bits_back()

    def count_repairs(self):
        damage = self.victim.status()["damage"]
        self.tally.update({"bits corrected": damage["corrected_bits"], "files replaced": damage["replaced"]})

    def round(self, how):
        """Flips bits while the victim runs, or after it was ended with that signal."""
        self.write(random.choice(SIZES), random.choice(list(self.objects)))
        self.check()
        self.settle()
        before = self.records()
        if how:
            self.restart_victim(self.flip_at_random, how)
        else:
            self.flip_at_random()
        self.check()
        self.settle()
        after = self.records()
        expect(after == before, f"the records have changed from {before} to {after}")

    def catch_up(self, spoil):
        """One node misses a write, and learns it while the victim and a bare majority are all that runs."""
        self.latecomer.stop(signal.SIGTERM)
        key = self.write(SIZES[0], "the-missed-key")
        described = self.victim.ask("GET", f"/-/buckets/{BUCKET}?prefix={key}")["objects"][0]
        versions = self.victim.ask("GET", f"/blobs/{described['id']}/versions")["versions"]
        # The victim need not have the bytes of its own write, so the nodes without them are stopped first.
        holders = {holder["id"] for holder in self.victim.ask("GET", f"/blobs/{described['id']}/holders")["holders"]}
        absent = sorted(self.others, key=lambda node: node.status()["id"] in holders)[: len(self.cluster.nodes) // 2]
        for node in absent:
            node.stop()
        self.restart_victim(lambda: spoil(key, {**versions[0], "id": described["id"]}), signal.SIGTERM)
        self.latecomer.start()
        wait_until("the latecomer has the write", lambda: self.read_object(self.latecomer, key))
        for node in absent:
            node.start()
        self.check()
        self.settle()

    def fields(self):
        """For each field of a write, a function that gives its bytes from the key and the version."""
        return {
            "GUID": lambda _, version: uuid.UUID(version["id"]).bytes,
            "stamp": lambda _, version: bytes.fromhex(version["stamp"]),
            "writer": lambda _, version: uuid.UUID(version["writer"]).bytes,
            "hash": lambda _, version: bytes.fromhex(version["blake3"]),
            "size": lambda _, version: bytes.fromhex(version["blake3"])[-1:] + bytes([SIZES[0] & 0x7F | 0x80, SIZES[0] >> 7]),
            "media type": lambda _, version: version["media_type"].encode(),
            "bucket": lambda *_: BUCKET.encode(),
            "key": lambda key, _: key.encode(),
            "header": lambda key, _: self.objects[key][1]["x-amz-meta-sum"].encode(),
            "entity tag": lambda key, _: self.objects[key][1]["etag"].strip('"').encode(),
        }


def main():
    parser = argument_parser(__doc__, "debug")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--bits", type=int, default=1000, help="how many to flip at random places")
    options = parser.parse_args()
    hosts = Network().add_hosts(options.nodes)
    origin = http.server.ThreadingHTTPServer(("", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    cluster = Cluster(hosts, options.binary)
    with cluster:
        cluster.nodes[0].output("site", "create", "cached", "--domain", SITE, "--origin", f"http://10.0.0.1:{origin.server_port}")
        cluster.stop_self_repair()
        run = Run(cluster)
        for size in SIZES * 2:
            run.write(size)
        for number in range(options.bits // BITS_PER_ROUND):
            if number % 4 == 3:
                run.catch_up(lambda *_: run.flip_at_random())
            else:
                run.round([None, signal.SIGTERM, signal.SIGKILL][number % 4])
        print(f"after the random bits: {dict(run.tally)}")
        for name, field in run.fields().items():
            run.catch_up(lambda *write: run.flip_in_field(field(*write)))
            print(f"a flipped bit in the {name} of a write has changed no answer")
        run.count_repairs()
        print(f"in all: {dict(run.tally)}")
        expect(run.tally["bits corrected"] and run.tally["files replaced"], "the bits have hit nothing")


if __name__ == "__main__":
    main()
