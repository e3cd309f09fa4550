"""Starts the products that are compared. Each server has a host of its own, and each cluster an
empty bucket.
"""

import os
import re
import shutil
import ssl
import subprocess
import tempfile
from collections import Counter
from pathlib import Path

import peer_servers
from client import BUCKET, KEY, SECRET, Client
from cluster import Cluster, wait_until

# Garage demands this form. The key opens only data that is removed after the turn.
PEER_KEY = "GK" + "1" * 24, "2" * 64


def du(*folders):
    """Without the file that holds a node's reserve, which is free space."""
    command = ["du", "-scB1", "--exclude=reserve", *folders]
    return int(subprocess.run(command, capture_output=True).stdout.split()[-2])


class Product:
    """A cluster that keeps `copies` copies of each object. `authorities` are the S3 addresses of
    its servers.
    """

    # The `SSLContext` for its clients, if it accepts only TLS.
    tls = None

    def __init__(self, hosts, copies, options):
        self.hosts, self.copies, self.options = hosts, copies, options
        self.folder = Path(
            tempfile.mkdtemp(prefix="compare-", dir=os.environ.get("TMPDIR", os.environ["TARGET"]))
        )

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        shutil.rmtree(self.folder)

    def client(self, authority):
        return Client(authority, 30, self.key)

    def await_copies(self, count):
        """Waits until `count` objects have all their copies. A peer counts as done with its last
        answer, in its favour.
        """

    def await_bytes(self, size):
        """The same for objects of so many bytes in all."""

    def await_object(self, key, servers=None):
        """Waits until the first so many servers can read an object. Those of new peers sometimes
        fail for a while.
        """
        serves = lambda authority: (
            self.client(authority).s3("GET", key, headers={"range": "bytes=-1"}).status == 206
        )
        wait_until(
            f"{self.name} serves {key}", lambda: all(map(serves, self.authorities[:servers]))
        )

    def await_repair(self):
        """Waits until all objects have their copies or shards."""

    def empty_caches(self):
        """The next read of an erasure-coded object needs its shards."""

    def use_shards(self):
        """Chooses the code 4+2, unless the product decides by itself."""

    def has_repaired(self):
        """Whether no server knows of a piece that it must still fetch or hand off."""
        return True

    def peer_calls(self):
        """How many calls the servers have answered for each other, by route, if they tell."""
        return Counter()


class Peer(Product):
    """A product of another project. `servers` returns its cluster of `peer_servers`."""

    key = PEER_KEY

    def start(self):
        self.cluster = self.servers().start()
        self.authorities = self.cluster.authorities

    def __exit__(self, *error):
        self.cluster.stop()
        super().__exit__(*error)

    def disk_bytes(self):
        """What the folders of all servers take, with all metadata."""
        return du(*self.cluster.folders)

    def kill(self, server):
        self.cluster.processes[server].kill()

    def processes(self):
        return self.cluster.processes


class Garage(Peer):
    name = "Garage"
    promise = (
        "bytes and metadata are synced on 2 disks (both fsync settings on); a third copy may follow"
    )
    # With fsync, Garage writes faster with SQLite than with its default, LMDB.
    engine = "sqlite"

    def servers(self):
        settings = {"copies": self.copies, "engine": self.engine, "logs_requests": False}
        return peer_servers.Garage(self.folder, self.hosts, self.key, BUCKET, **settings)


class GarageForReads(Garage):
    engine = "lmdb"


class Minio(Peer):
    name = "MinIO"
    promise = "2 parity shards; at least 3 of 4 servers, or 4 of 6, have synced their shard"

    def servers(self):
        return peer_servers.Minio(self.folder, self.hosts, self.key, BUCKET)


class MinioWithTls(Minio):
    name = "MinIO with TLS"

    def servers(self):
        return peer_servers.Minio(self.folder, self.hosts, self.key, BUCKET, has_tls=True)

    def start(self):
        super().start()
        self.tls = ssl.create_default_context(cafile=self.cluster.certificate)


class Nodes(Product):
    name = "Gossip CDN"
    promise = (
        "the bytes are synced on 2 disks, and the record on a majority of the voters (a strong "
        "bucket)"
    )
    key = KEY, SECRET

    def start(self):
        self.cluster = Cluster(self.hosts, self.binary()).__enter__()
        self.nodes, self.authorities = (
            self.cluster.nodes,
            [node.authority for node in self.cluster.nodes],
        )
        if len(self.nodes) > self.copies:
            self.nodes[0].output("settings", f"copies={self.copies}", "--yes")
            wait_until(
                "the setting has spread",
                lambda: all(
                    f"copies={self.copies}" in node.output("settings") for node in self.nodes
                ),
            )

    def binary(self):
        return self.options.binary

    def __exit__(self, *error):
        self.cluster.__exit__(*error)
        super().__exit__(*error)

    def await_repair(self):
        self.cluster.await_repair()

    def disk_bytes(self):
        """Without the cache, which makes way for files."""
        self.await_repair()
        return du(*(node.data for node in self.nodes)) - sum(
            node.placement()["cached_bytes"] for node in self.nodes
        )

    def kill(self, server):
        self.nodes[server].stop()

    def processes(self):
        return [node.process for node in self.nodes]

    def use_shards(self):
        self.cluster.set_code("4+2")

    def empty_caches(self):
        self.cluster.empty_caches()

    def has_repaired(self):
        # The metrics would tell this too, but reading them makes a node count all copies.
        def is_done(node):
            placement = node.placement()
            return not (placement["open"] or placement["short"] or node.status()["wanted"])

        return all(map(is_done, self.nodes))

    def peer_calls(self):
        series = r'^gossip_cdn_requests_total\{api="peer",operation="([^"]*)".*\} (\d+)'
        calls = Counter()
        for node in self.nodes:
            metrics = node.request("GET", "/metrics").body.decode()
            for route, count in re.findall(series, metrics, re.MULTILINE):
                calls[route] += int(count)
        return calls

    def await_copies(self, count):
        kept = lambda: sum(node.placement()["kept"] for node in self.cluster.running())
        wait_until("exactly the right copies are kept", lambda: kept() == count * self.copies)

    def await_bytes(self, size):
        kept = lambda: sum(node.placement()["kept_bytes"] for node in self.cluster.running())
        wait_until("all copies are kept", lambda: kept() >= size * self.copies)


class CodedNodes(Nodes):
    name = "Gossip CDN with 4+2"

    def start(self):
        super().start()
        self.use_shards()


class Baseline(Nodes):
    name = "baseline"

    def binary(self):
        return self.options.baseline
