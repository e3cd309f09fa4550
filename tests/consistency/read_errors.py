"""Lets block devices fail all reads for a while, and checks that no node destroys anything because of that.

Each node has ext4 on a loop device, for its data folder or as its `--disk`. The devices of one node, of two and of all
fail, with empty caches, while clients read and write, and while scrubs, backups and counts of copies run. A node is
also restarted during each long outage. One that exits is started again, as systemd does.

The kernel reports every removal of a block file. No piece of a live file may go before another node has it, no
answer may be wrong, and no file may be called lost. Afterwards all files must be back without a command. With a code,
a last round replaces one node while the disk of another fails. It needs root, FUSE and loop devices.
"""

import contextlib
import ctypes
import itertools
import json
import os
import random
import shutil
import signal
import struct
import subprocess
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

from client import BUCKET
from cluster import Cluster, argument_parser, wait_until
from harness import NO_ANSWER, NOT_SENT, Failure, block_in, expect, now
from network import Network
from volatile_disk import VolatileDisk

# Files without a tree, files with one, and blocks in the database.
SIZES = [500_000, 2_500_000] * 10 + [20_000] * 4
IN_MOVED_FROM, IN_MOVED_TO, IN_DELETE = 0x40, 0x80, 0x200
EVENT = struct.Struct("iIII")


def block_files(disk):
    return disk.folder.glob("*/blocks/*/" + "?" * 64)


def is_piece(file, blocks):
    """Whether a file is a copy or a shard of one of `blocks`. What a failed upload has left may be removed."""
    with contextlib.suppress(FileNotFoundError):
        label = block_in(file)[-51:]
        return (label[:32].hex() if label.endswith(b"gcshard1") else file.name) in blocks


class Removals:
    """Follows the block files on some disks with inotify. The files with those `names` must stay."""

    def __init__(self, disks, names):
        self._libc = ctypes.CDLL(None)
        self._events = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        # For the name of each file, the watches of the folders that have it.
        self._holders = defaultdict(set)
        self._shelves = {}
        for disk in disks:
            self.watch(disk)
        self._needed = {name: len(holders) for name, holders in self._holders.items() if name in names}
        self._history = defaultdict(list)
        expect(self._needed, "there are no files to watch")

    def watch(self, disk):
        """Follows the folders that a disk has now, and counts the files in them as copies."""
        for shelf in disk.folder.glob("*/blocks/*"):
            watch = self._libc.inotify_add_watch(self._events, bytes(shelf), IN_MOVED_FROM | IN_MOVED_TO | IN_DELETE)
            expect(watch >= 0, f"cannot watch {shelf}")
            self._shelves[watch] = shelf
            for file in shelf.glob("?" * 64):
                self._holders[file.name].add(watch)

    def check(self):
        """Fails if a file was at any moment on fewer disks than at the beginning."""
        with open(self._events, "rb", buffering=0) as events:
            while buffer := events.read(1 << 16):
                while buffer:
                    watch, mask, _, length = EVENT.unpack_from(buffer)
                    self._on_event(watch, mask, buffer[EVENT.size : EVENT.size + length].rstrip(b"\0").decode())
                    buffer = buffer[EVENT.size + length :]

    def _on_event(self, watch, mask, name):
        if mask & IN_MOVED_TO:
            self._holders[name].add(watch)
        else:
            self._holders[name].discard(watch)
        self._history[name].append(f"{'came to' if mask & IN_MOVED_TO else 'left'} {self._shelves[watch]}")
        needed = self._needed.get(name, 0)
        expect(len(self._holders[name]) >= needed, f"{name} was on {needed} disks, and is on fewer now: {self._history[name]}")


class Run:
    def __init__(self, cluster, disks):
        self.cluster = cluster
        self.disks = disks
        self.tally = Counter()
        self.pieces = set()
        self.objects = {f"object{number}": random.randbytes(size) for number, size in enumerate(SIZES)}
        client = cluster.nodes[0].client()
        for key, body in self.objects.items():
            expect(client.s3("PUT", key, body).status == 200, f"{key} was not stored")
        cluster.await_repair()

    def empty_caches(self):
        """Empties the nodes' memory and the page cache, and removes the whole copies of the blocks that have shards."""
        for node, disk in self.disks.items():
            node.stop(signal.SIGTERM)
            labels = [block_in(file)[-51:] for file in block_files(disk)]
            coded = {label[:32].hex() for label in labels if label.endswith(b"gcshard1")}
            for file in [file for file in block_files(disk) if file.name in coded]:
                file.unlink()
            node.start()
            wait_until("the node is back", self.cluster.is_whole)
        self.cluster.await_repair()
        listing = self.cluster.nodes[0].ask("GET", f"/-/buckets/{BUCKET}?limit=1000")["objects"]
        # Each object is one block, which is not compressed.
        blocks = {entry["blake3"] for entry in listing}
        self.pieces = {file.name for disk in self.disks.values() for file in block_files(disk) if is_piece(file, blocks)}
        large = [entry for entry in listing if entry["size"] > 100_000]
        expect(len(self.pieces) >= len(large), f"{len(large)} objects have only {len(self.pieces)} pieces")
        for disk in self.disks.values():
            disk.drop_page_cache()

    def read(self, node):
        key = random.choice(list(self.objects))
        answer = node.client(timeout=10).s3("GET", key)
        self.tally[f"GET {answer.status}"] += 1
        if answer.status == 200:
            expect(answer.body == self.objects[key], f"{node} has served wrong bytes of {key}")
        else:
            expect(answer.status in (503, NOT_SENT, NO_ANSWER) and b"is lost" not in answer.body, f"{node} answered {answer}")

    def write(self, node):
        key = f"new{random.getrandbits(64)}"
        body = random.randbytes(random.choice([300, 150_000]))
        status = node.client(timeout=10).s3("PUT", key, body).status
        self.tally[f"PUT {status}"] += 1
        if status == 200:
            self.objects[key] = body

    def run_jobs(self, node, admin_key):
        client = node.client(timeout=10)
        client.native("POST", "/-/scrub")
        health = client.native("GET", "/-/health?fresh")
        files = health.status == 200 and json.loads(health.body)["files"]
        expect(not files or files["lost"] == 0, f"{node} calls files lost: {files}")
        backup = self.cluster.folder / f"backup{node.number}"
        command = [node.binary, "backup", backup, "--node", node.url]
        with contextlib.suppress(subprocess.TimeoutExpired):
            ended = subprocess.run(command, env={"GOSSIP_CDN_KEY": admin_key}, capture_output=True, timeout=10)
            self.tally[f"backup exit {ended.returncode}"] += 1
        shutil.rmtree(backup, ignore_errors=True)

    def supervise(self):
        """Starts the nodes that have exited. systemd would not do so after the exit code 2."""
        for node in self.cluster.nodes:
            if node.process.poll() is not None:
                expect(node.process.returncode not in (0, 2), f"{node} has exited with {node.process.returncode}")
                self.tally["starts"] += 1
                with contextlib.suppress(Failure):
                    node.start()

    @contextlib.contextmanager
    def load(self, admin_keys):
        is_over = threading.Event()

        def repeat(pause, act, *arguments):
            act(*arguments)
            while not is_over.wait(pause):
                act(*arguments)

        with ThreadPoolExecutor(3 * len(admin_keys)) as pool:
            runs = [pool.submit(repeat, 0.3, self.read, node) for node in admin_keys]
            runs += [pool.submit(repeat, 6, self.write, node) for node in admin_keys]
            runs += [pool.submit(repeat, 20, self.run_jobs, node, key) for node, key in admin_keys.items()]
            try:
                yield
            finally:
                is_over.set()
        for run in runs:
            run.result()

    def fail_reads(self, victims, are_failing):
        for node in victims:
            self.disks[node].fails_reads = are_failing

    def outage(self, victims, seconds):
        ids = [node.status()["id"] for node in self.cluster.nodes]
        admin_keys = {node: ":".join(node.admin_key()) for node in self.cluster.nodes}
        self.empty_caches()
        removals = Removals(self.disks.values(), self.pieces)
        self.fail_reads(victims, True)
        with self.load(admin_keys):
            began = now()
            must_restart = seconds > 20
            while now() < began + seconds:
                time.sleep(1)
                if must_restart and now() > began + 20:
                    victims[0].process.kill()
                    must_restart = False
                self.supervise()
            self.fail_reads(victims, False)
        self.check(f"{len(victims)} of {len(ids)} disks for {seconds} s", victims, removals)
        expect(ids == [node.status()["id"] for node in self.cluster.nodes], "a node has given up its database")

    def outage_during_rebuild(self):
        _, victim, replaced = self.cluster.nodes
        self.empty_caches()
        replaced.destroy()
        for folder in self.disks[replaced].folder.glob("gossip-cdn-*"):
            shutil.rmtree(folder)
        removals = Removals(self.disks.values(), self.pieces)
        self.fail_reads([victim], True)
        replaced.start()
        # The new node has another id, so the others may hand some of their shards over to it.
        removals.watch(self.disks[replaced])
        wait_until("the failing disk is read", lambda: self.disks[victim].failed_reads)
        time.sleep(3)
        self.fail_reads([victim], False)
        self.check("1 disk for 3 s during a rebuild", [victim], removals)

    def check(self, what, victims, removals):
        def is_served(node, key):
            self.supervise()
            return node.client().s3("GET", key).body == self.objects[key]

        began = now()
        for node in victims:
            expect(self.disks[node].failed_reads, f"no read has failed at {node}, so this round shows nothing")
            self.tally["failed reads"] += self.disks[node].failed_reads
            self.disks[node].failed_reads = 0
        try:
            for node, key in itertools.product(self.cluster.nodes, self.objects):
                wait_until(f"{node} serves {key}", lambda: is_served(node, key))
            read_after = now() - began
            wait_until("no piece is suspect", lambda: not any(node.status()["damage"]["suspect"] for node in self.cluster.nodes))
            self.cluster.await_repair()
        finally:
            removals.check()
        print(f"{what}: {len(self.objects)} files read everywhere in {read_after:.0f} s, safe after {now() - began:.0f} s; {dict(self.tally)}")
        self.tally.clear()


def main():
    parser = argument_parser(__doc__, "daily")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--code", default="off", choices=["off", "2+1"])
    parser.add_argument("--device", default="data", choices=["data", "disk"], help="what the failing device holds")
    parser.add_argument("--seconds", type=int, nargs="+", default=[3, 60])
    options = parser.parse_args()
    subprocess.run(["mount", "--make-rshared", "/"], check=True)
    cluster = Cluster(Network().add_hosts(options.nodes), options.binary)
    disks = {node: VolatileDisk(cluster.folder / f"disk{node.number}", 1024) for node in cluster.nodes}
    for node, disk in disks.items():
        if options.device == "data":
            node.data = disk.folder / "data"
        else:
            node.flags += ["--disk", disk.folder]
    with cluster, contextlib.ExitStack() as cleanup:
        for node, disk in disks.items():
            cleanup.callback(disk.remove)
            cleanup.callback(node.kill)
        cluster.set_code(options.code)
        run = Run(cluster, disks)
        for seconds, count in itertools.product(options.seconds, range(1, options.nodes + 1)):
            run.outage(random.sample(cluster.nodes, count), seconds)
        if options.code != "off":
            run.outage_during_rebuild()


main()
